# SPDX-License-Identifier: Apache-2.0
"""Writing pages of holdings, by what was told of single images: pure
functions. See ``holding_pages``."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import clock, replica_index, vectors
from glance_geo.core.records.record import Context, Record, includes, join
from glance_geo.core.records.replica_index import (
    SOURCES_MAXIMUM,
    TOLD,
    CompleteReplica,
    IndexPage,
    bits_of,
    image_mark,
    image_of,
    mark,
    own_writes,
)
from glance_geo.core.records.resolution import shown

SPLIT = 512
"""Images of a page beyond which it is split."""
UNITE = SPLIT // 4
"""Images up to which the parts of one page are united again."""
DIGITS = '0123456789abcdef'
_UUID = re.compile(r'[0-9a-f]{8}-([0-9a-f]{4}-){3}[0-9a-f]{12}')


def value_of(
    wholes: Mapping[bytes, CompleteReplica],
    seen: Mapping[str, int],
    apart: Iterable[bytes] = (),
    taken: Iterable[str] = (),
) -> dict[str, Any]:
    """Return the value of a page's field.

    :param wholes: mark -> what is told
    :param seen: see ``Page.seen``
    :param apart: see ``Page.apart``
    :param taken: see ``Page.taken``
    """
    marks = sorted(wholes)
    sources = sorted(
        {each.source for each in wholes.values() if each.source is not None}
    )[:SOURCES_MAXIMUM]
    number = {source: 1 + place for place, source in enumerate(sources)}
    return {
        'images': b''.join(marks),
        'told': b''.join(
            TOLD.pack(
                min(max(0, wholes[each].since), (1 << 32) - 1),
                _short(wholes[each].stored),
                number.get(wholes[each].source or '', 0),
            )
            for each in marks
        ),
        'sources': sources,
        'seen': dict(sorted(seen.items())),
        'apart': b''.join(sorted(apart)),
        'taken': [_packed(image) for image in sorted(taken)],
    }


def parted(page: IndexPage, part: str) -> dict[str, dict[str, Any]]:
    """Return part -> value of the pages that a page is split into: together
    they tell what it tells."""
    values = {}
    wholes = page.wholes()
    for digit in DIGITS:
        values[part + digit] = value_of(
            {
                each: whole
                for each, whole in wholes.items()
                if each.hex()[len(part)] == digit
            },
            page.seen,
            (each for each in page.apart if each.hex()[len(part)] == digit),
        )
    return values


def united(
    parts: Iterable[Record], owner: str, singles: Iterable[str], upto: Context
) -> dict[str, Any]:
    """Return the value of a page that tells what several do, which count no
    more then.

    :param parts: their records
    :param singles: the images of these parts that have single holdings: those
        stay as they are
    :param upto: writes that include theirs
    """
    wholes, seen = dict[bytes, CompleteReplica](), dict[str, int]()
    for record in parts:
        its = replica_index.of(record)
        if its is not None:
            wholes |= its.wholes()
            seen = join(seen, its.seen)
        seen = join(seen, _reached(own_writes(record, owner), upto))
    return value_of(wholes, seen, {image_mark(image) for image in singles})


def _reached(own: Context, upto: Context) -> Context:
    """Return up to which writes of some incarnations everything is there.

    :param own: of each, one that is
    """
    return {
        name: number if vectors.is_closed(upto.get(name, 0)) else upto[name]
        for name, number in own.items()
    }


def taking(
    page: IndexPage | None,
    owner: str,
    singles: Iterable[Record],
    upto: Context,
) -> dict[str, Any]:
    """Return the value of a page that takes in single holdings.

    :param page: as it was; None: there was none
    :param singles: *all* of its part that were written up to some writes: it
        counts for more than any that is missing
    :param upto: those writes
    """
    wholes = page.wholes() if page else {}
    seen = page.seen if page else {}
    apart, taken = set[bytes](), []
    for single in singles:
        image, own = image_of(single.id), own_writes(single, owner)
        mine = image_mark(image)
        holding = shown(single).get('holding') or {}
        if not own or not includes(upto, own):
            apart.add(mine)
            continue
        for each in [each for each in wholes if each.startswith(mine)]:
            del wholes[each]
        if not is_settled(holding):
            apart.add(mine)
            continue
        if holding.get('total'):
            wholes[mark(image, bits_of(holding))] = CompleteReplica(
                _written(single), holding['stored'], holding.get('source')
            )
        seen = join(seen, _reached(own, upto))
        taken.append(image)
    return value_of(wholes, seen, apart, taken)


def is_settled(holding: Mapping[str, Any]) -> bool:
    """Say whether nothing is on its way of what a holding tells: all of the
    image is there, or nothing."""
    return not holding.get('pull') and bool(
        holding.get('here', 0) == holding.get('total', 0)
    )


def _written(single: Record) -> int:
    """Return when a single holding was written, in seconds since 1970."""
    return (
        max(
            clock.milliseconds(value.hlc)
            for value in single.fields['holding'].values()
        )
        // 1000
    )


def _packed(image: str) -> bytes | str:
    return (
        bytes.fromhex(image.replace('-', ''))
        if _UUID.fullmatch(image)
        else image
    )


def _short(size: int) -> int:
    """Return a size in 16 bits: 10 of it, and where they stand."""
    places = max(0, size.bit_length() - 10)
    leading = -(-size >> places)
    if leading == 1 << 10:
        places, leading = places + 1, leading >> 1
    return places << 10 | leading
