# SPDX-License-Identifier: Apache-2.0
"""Check a history against the causal rules of ``doc/source/merging.rst``.

A client cannot see which writes a site has received, so each rule reports only
results that are wrong under every possible replication order.
"""

import collections
from collections.abc import Iterator
from typing import NamedTuple

from studylib.history.events import OK, REFUSED, Event


class Violation(NamedTuple):
    rule: str
    image: str
    text: str


class _Image:
    """The events of one image."""

    def __init__(self, events: list[Event], cuts: list[Event]):
        self._events, self._cuts = events, cuts
        self.reads = self.done('show') + self.done('final')

    def done(self, kind: str) -> list[Event]:
        return [event for event in self.tried(kind) if event.outcome == OK]

    def tried(self, kind: str) -> list[Event]:
        """Return the events of a kind that had, or may have had, an effect."""
        return [
            event
            for event in self._events
            if event.kind == kind and event.outcome != REFUSED
        ]

    def may_see(self, later: Event, write: Event) -> bool:
        if later is write or later.settled < write.began:
            return False
        return later.site == write.site or not any(
            cut.site in (later.site, write.site)
            and cut.began <= write.began
            and later.settled <= cut.ended
            for cut in self._cuts
        )

    def must_see(self, later: Event, write: Event) -> bool:
        """Return whether the site of ``later`` had acknowledged or shown a
        write.

        For a final read, any site counts.
        """
        evidence = [
            event for event in self.reads if write.value in _values(event)
        ]
        if write.outcome == OK:
            evidence.append(write)
        return any(
            event.ended < later.began
            and (event.site == later.site or later.kind == 'final')
            for event in evidence
        )

    def known_to(self, read: Event, kind: str) -> list[Event]:
        return [
            event for event in self.tried(kind) if self.must_see(read, event)
        ]


class _SharedImage(_Image):
    """The events of one image in a backend that all sites share.

    Every site sees an acknowledged write at once. A failed write may appear
    and disappear, but cannot replace a write that began after the failure.
    """

    def may_see(self, later: Event, write: Event) -> bool:
        return later is not write and later.ended >= write.began

    def must_see(self, later: Event, write: Event) -> bool:
        return write.outcome == OK and write.ended < later.began


def _values(read: Event) -> set[str]:
    if not (shown := read.shown):
        return set()
    return {shown['checksum'], *shown['tags'], *shown['notes']} - {None}


def _kept_during_deletion(shown: dict) -> Iterator[str]:
    """Yield the kinds of writes that a read must show during a deletion.

    Glance's ``ImageRepo`` changes the status and removes the properties in one
    transaction, and deletes the image and its tags in a second one. It also
    reads an image and its tags in separate transactions.
    """
    if shown['status'] not in ('deleted', 'pending_delete'):
        yield 'set'
    if shown['tags']:
        yield 'tag'
    yield 'upload'


def _lost(image: _Image) -> Iterator[str]:
    for read in image.reads:
        may_be_deleted = any(
            image.may_see(read, event) for event in image.tried('delete')
        )
        if not read.shown:
            if not may_be_deleted:
                for write in image.known_to(read, 'create'):
                    yield f'{read} finds no image after {write}'
            continue
        rivals = [
            event for event in image.tried('set') if image.may_see(read, event)
        ]
        kinds = ['set', 'tag', 'upload']
        if may_be_deleted and read.kind != 'final':
            kinds = list(_kept_during_deletion(read.shown))
        for kind in kinds:
            for write in image.known_to(read, kind):
                is_replaced = (
                    kind == 'set'
                    and read.shown['notes']
                    and any(image.may_see(event, write) for event in rivals)
                )
                if write.value not in _values(read) and not is_replaced:
                    yield f'{read} lacks {write}'


def _resurrected(image: _Image) -> Iterator[str]:
    for read in image.reads:
        if not read.shown:
            continue
        for deletion in image.known_to(read, 'delete'):
            yield f'{read} shows the image after {deletion}'
        for old in image.tried('set'):
            if old.value in read.shown['notes']:
                for new in image.known_to(read, 'set'):
                    if image.must_see(new, old):
                        yield f'{read} shows {old}, which {new} replaced'


def _diverged(image: _Image) -> Iterator[str]:
    finals = image.tried('final')
    for event in finals:
        if event.outcome != OK:
            yield f'{event.site} does not answer the final read'
        elif event.shown != finals[0].shown:
            yield (
                f'{event.site}: {event.shown}, but {finals[0].shown} elsewhere'
            )
    if not finals:
        yield 'the history has no final read'


def _bound_twice(image: _Image) -> Iterator[str]:
    checksums = {
        event.value for event in image.done('upload') + image.done('download')
    }
    checksums |= {
        event.shown['checksum'] for event in image.reads if event.shown
    }
    if len(checksums - {None}) > 1:
        yield f'checksums differ: {sorted(filter(None, checksums))}'


def _made_up(image: _Image) -> Iterator[str]:
    writes = image.tried('set') + image.tried('tag') + image.tried('upload')
    for read in image.reads + image.done('download'):
        written = {
            event.value for event in writes if event.began <= read.ended
        }
        for value in {*_values(read), read.value} - written - {None}:
            yield f'{read} has {value}, which was refused or never written'


RULES = {
    'lost write': _lost,
    'resurrection': _resurrected,
    'no convergence': _diverged,
    'bound twice': _bound_twice,
    'made up': _made_up,
}


def violations(
    history: list[Event], is_shared: bool = False
) -> list[Violation]:
    """Return the first violation of each rule by each image.

    :param is_shared: the sites share a backend with quorums, such as Riak
    """
    image_class = _SharedImage if is_shared else _Image
    cuts = [event for event in history if event.kind == 'cut']
    images = collections.defaultdict(list)
    for event in history:
        if event.kind != 'cut':
            images[event.image].append(event)
    return [
        Violation(rule, image, text)
        for image, events in images.items()
        for rule, check in RULES.items()
        if (text := next(check(image_class(events, cuts)), None))
    ]
