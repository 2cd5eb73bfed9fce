# SPDX-License-Identifier: Apache-2.0
"""The causal rules of ``doc/source/merging.rst``, held against a history.

Pure. A client can't see what a site had heard of, so each rule gives the
sites the benefit of the doubt: what is reported is wrong in any case.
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
        return [its for its in self.tried(kind) if its.outcome == OK]

    def tried(self, kind: str) -> list[Event]:
        """Return those that had an effect, or may have had."""
        return [
            its
            for its in self._events
            if its.kind == kind and its.outcome != REFUSED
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
        """Return whether a site had acknowledged a write before, or shown
        it; in the end, whether any had."""
        told = [its for its in self.reads if write.value in _values(its)]
        if write.outcome == OK:
            told.append(write)
        return any(
            its.ended < later.began
            and (its.site == later.site or later.kind == 'final')
            for its in told
        )

    def known_to(self, read: Event, kind: str) -> list[Event]:
        return [its for its in self.tried(kind) if self.must_see(read, its)]


def _values(read: Event) -> set[str]:
    if not (shown := read.shown):
        return set()
    return {shown['checksum'], *shown['tags'], *shown['notes']} - {None}


def _lost(image: _Image) -> Iterator[str]:
    for read in image.reads:
        if not read.shown:
            if not any(
                image.may_see(read, it) for it in image.tried('delete')
            ):
                for write in image.known_to(read, 'create'):
                    yield f'{read} finds no image after {write}'
            continue
        rivals = [
            its for its in image.tried('set') if image.may_see(read, its)
        ]
        for kind in ('set', 'tag', 'upload'):
            for write in image.known_to(read, kind):
                is_replaced = (
                    kind == 'set'
                    and read.shown['notes']
                    and any(image.may_see(its, write) for its in rivals)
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
    for its in finals:
        if its.outcome != OK:
            yield f'{its.site} does not answer in the end'
        elif its.shown != finals[0].shown:
            yield f'{its.site}: {its.shown}, but {finals[0].shown} elsewhere'
    if not finals:
        yield 'no site was asked in the end'


def _bound_twice(image: _Image) -> Iterator[str]:
    bits = {its.value for its in image.done('upload') + image.done('download')}
    bits |= {its.shown['checksum'] for its in image.reads if its.shown}
    if len(bits - {None}) > 1:
        yield f'it had the bits {sorted(filter(None, bits))}'


def _made_up(image: _Image) -> Iterator[str]:
    writes = image.tried('set') + image.tried('tag') + image.tried('upload')
    for read in image.reads + image.done('download'):
        written = {its.value for its in writes if its.began <= read.ended}
        for value in {*_values(read), read.value} - written - {None}:
            yield f'{read} has {value}, which was refused or never written'


RULES = {
    'lost write': _lost,
    'resurrection': _resurrected,
    'no convergence': _diverged,
    'bound twice': _bound_twice,
    'made up': _made_up,
}


def violations(history: list[Event]) -> list[Violation]:
    """Return the first violation of each rule by each image."""
    cuts = [event for event in history if event.kind == 'cut']
    images = collections.defaultdict(list)
    for event in history:
        if event.kind != 'cut':
            images[event.image].append(event)
    return [
        Violation(rule, image, text)
        for image, events in images.items()
        for rule, broken in RULES.items()
        if (text := next(broken(_Image(events, cuts)), None))
    ]
