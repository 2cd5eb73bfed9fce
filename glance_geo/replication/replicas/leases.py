# SPDX-License-Identifier: Apache-2.0
"""Promises to keep copies, asked of other nodes for many images at once: a
site that leaves needs one for each that it has."""

import collections
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.topology import NodeName
from glance_geo.replication.rpc.peer_client import PeerClient

CALL = '/v1/promises'
"""By which a node is asked."""
MOST = 128
"""How many images one call is about."""
# How many nodes are asked at a time.
_AT_ONCE = 8
_TEXT_MAXIMUM = 1024
_ID_MAXIMUM, _NAME_BYTES = 64, 32

_Kept = tuple[str, bytes]
"""(image, manifest)"""
_Answers = Sequence[bool | str]
"""For each copy: True: promised; False: ask again, it is being read; or why
not."""


class Copy(NamedTuple):
    """Bits of an image that other nodes have too.

    :ivar nodes: which of them may promise to keep theirs
    """

    image: str
    manifest: bytes
    nodes: frozenset[str]


def answer(
    promise: Callable[[str, Sequence[_Kept]], _Answers],
    caller: str,
    asked: Mapping[str, Any],
) -> dict[str, Any]:
    """Answer a site that asks for promises.

    :param promise: gives them
    :raises PeerMisbehaved: the question is malformed
    """
    copies = asked.get('copies')
    if (
        not isinstance(copies, list)
        or len(copies) > MOST
        or not all(map(_is_copy, copies))
    ):
        raise errors.PeerMisbehaved('copies is missing or malformed')
    return {
        'answers': promise(
            caller, [(image, manifest) for image, manifest in copies]
        )
    }


def _is_copy(found: object) -> bool:
    return (
        isinstance(found, list)
        and len(found) == 2
        and isinstance(found[0], str)
        and 0 < len(found[0]) <= _ID_MAXIMUM
        and isinstance(found[1], bytes)
        and len(found[1]) == _NAME_BYTES
    )


def _ask(peer: PeerClient, copies: Sequence[Copy]) -> _Answers:
    """Ask a node; raises as its client does."""
    answers = peer.ask(
        CALL, {'copies': [[copy.image, copy.manifest] for copy in copies]}
    ).get('answers')
    if (
        not isinstance(answers, list)
        or len(answers) != len(copies)
        or not all(isinstance(each, bool | str) for each in answers)
    ):
        raise errors.PeerMisbehaved(f'{peer.label}: no answer to {CALL}')
    return [
        each[:_TEXT_MAXIMUM] if isinstance(each, str) else each
        for each in answers
    ]


def _answered(peer: PeerClient, copies: Sequence[Copy]) -> _Answers:
    """Return what a node answers; of those that it was not asked about, since
    it has enough to read, that it is to be asked again."""
    answers: list[bool | str] = []
    for start in range(0, len(copies), MOST):
        some = copies[start : start + MOST]
        try:
            answers += _ask(peer, some)
        except errors.GeoError as error:
            return [*answers, *[str(error)] * (len(copies) - len(answers))]
        if False in answers:
            break
    return [*answers, *[False] * (len(copies) - len(answers))]


class Promises:
    """What other nodes promised to keep for this site."""

    def __init__(self) -> None:
        self._kept: dict[_Kept, str] = {}

    def forget(self) -> None:
        """Ask for all of them again, the next time."""
        self._kept.clear()

    def _has(self, copy: Copy) -> bool:
        """Say whether a node promised to keep a copy, and has it still."""
        return self._kept.get((copy.image, copy.manifest)) in copy.nodes

    def ask(
        self, copies: Iterable[Copy], peers: Mapping[NodeName, PeerClient]
    ) -> dict[str, str]:
        """Have others promise to keep copies: of each, one node that has it.

        May be repeated; what was promised is not asked for again.

        :param peers: the nodes that can be reached, the best first
        :returns: image -> why nobody promised to keep it, yet
        """
        causes: dict[Copy, list[str]] = {
            copy: [] for copy in copies if not self._has(copy)
        }
        # Who is yet to be asked for each.
        left = {
            copy: [node for node in peers if node in copy.nodes]
            for copy in causes
        }
        with ThreadPoolExecutor(_AT_ONCE, 'promises') as pool:
            while turns := _turns(left):
                answers = pool.map(
                    _answered, map(peers.__getitem__, turns), turns.values()
                )
                for (node, some), said in zip(
                    turns.items(), answers, strict=True
                ):
                    for copy, why in zip(some, said, strict=True):
                        if why is True:
                            self._kept[copy.image, copy.manifest] = node
                            del causes[copy]
                        else:
                            causes[copy].append(
                                why or f'node {node} reads all of it first'
                            )
                        if isinstance(why, bool):
                            left[copy] = []
        return {
            copy.image: '; '.join(why)
            or f'node {", ".join(sorted(copy.nodes))} has it, and can not be '
            f'reached'
            for copy, why in causes.items()
        }


def _turns(left: Mapping[Copy, list[NodeName]]) -> dict[NodeName, list[Copy]]:
    """Take the next node for each copy; return what each is asked for."""
    turns = collections.defaultdict(list)
    for copy, nodes in left.items():
        if nodes:
            turns[nodes.pop(0)].append(copy)
    return dict(turns)
