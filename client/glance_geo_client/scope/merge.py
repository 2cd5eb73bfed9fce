# SPDX-License-Identifier: Apache-2.0
"""One table from the answers of several sites; pure."""

import collections
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo_client import cells

Table = tuple[Sequence[str], Sequence[Any]]
"""Headings and rows, or the names and values of fields."""


def mark(value: Any) -> str:
    """Return a text that equal values share, whatever the order of their
    lists: Glance returns tags in any order."""
    value = cells.plain(value)
    if isinstance(value, Mapping):
        parts = (f'{key!r}:{mark(its)}' for key, its in value.items())
        return '{' + ','.join(sorted(parts)) + '}'
    if isinstance(value, list | tuple):
        return '[' + ','.join(sorted(map(mark, value))) + ']'
    return json.dumps(value, default=str)


def rows(answers: Mapping[str, Table]) -> Table:
    """Return each different row once, with the sites that have it."""
    headings = next(iter(answers.values()))[0]
    found: dict[Any, tuple[Any, list[str]]] = {}
    for site, (_, its) in answers.items():
        # Rows that look alike at one site are several things.
        seen: collections.Counter[Any] = collections.Counter()
        for row in its:
            key = tuple(map(mark, row))
            seen[key] += 1
            found.setdefault((key, seen[key]), (row, []))[1].append(site)
    return [*headings, 'Answered By' if 'Site' in headings else 'Site'], [
        [*row, cells.Cell(sites)] for row, sites in found.values()
    ]


def images(answers: Mapping[str, Table], order: str) -> Table:
    """Return each image once, as the first site that lists it has it.

    :param order: as ``--sort`` takes it; where it names a field that is not
        listed, the rows stay in the order in which the sites gave them
    """
    headings = list(next(iter(answers.values()))[0])
    by_id = headings.index('ID')
    found: dict[str, tuple[Any, list[str], list[str]]] = {}
    for site, (_, its) in answers.items():
        for row in its:
            first, sites, others = found.setdefault(row[by_id], (row, [], []))
            sites.append(site)
            if row != first and [*map(mark, row)] != [*map(mark, first)]:
                others.append(site)
    joined = [
        [*row, cells.Cell(sites), cells.Cell(others)]
        for row, sites, others in found.values()
    ]
    _sort(joined, headings, order)
    return [*headings, 'Site', 'Differs At'], joined


def _sort(joined: list[Any], headings: Sequence[str], order: str) -> None:
    names = [heading.lower().replace(' ', '_') for heading in headings]
    keys = [key.strip().partition(':') for key in order.split(',')]
    if all(name in names for name, _, _ in keys):
        for name, _, direction in reversed(keys):
            at = names.index(name)
            # The stock command, too, compares all values as texts.
            joined.sort(
                key=lambda row: str(row[at]),  # noqa: B023
                reverse=direction == 'desc',
            )


def _variants(values: Mapping[str, Any]) -> list[tuple[Any, list[str]]]:
    """Return each different value of a field, with the sites that have it."""
    found: dict[str, tuple[Any, list[str]]] = {}
    for site, value in values.items():
        found.setdefault(mark(value), (value, []))[1].append(site)
    return list(found.values())


def _by_key(documents: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Turn site -> key -> value into key -> site -> value."""
    documents = {site: its or {} for site, its in documents.items()}
    keys = dict.fromkeys(key for its in documents.values() for key in its)
    return {
        key: {
            site: cells.plain(its.get(key)) for site, its in documents.items()
        }
        for key in keys
    }


def _parts(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of a field such as "properties"; any other under ''."""
    if all(isinstance(its, Mapping | None) for its in values.values()):
        return _by_key(values)
    return {'': values}


def _lines(values: Mapping[str, Any]) -> Iterator[str]:
    for key, its in _parts(values).items():
        label, variants = f'{key}=' if key else '', _variants(its)
        for value, sites in variants:
            if len(variants) == 1:
                yield label + cells.words(value)
            else:
                text = '(none)' if value is None else cells.words(value)
                yield f'* {cells.words(sites)}: {label}{text}'


def fields(answers: Mapping[str, Table], folded: bool) -> Table:
    """Return each field's value by site, and which fields differ.

    :param folded: a value on which all sites agree is given alone
    """
    documents = {
        site: dict(zip(*its, strict=True)) for site, its in answers.items()
    }
    joined, differing = {}, []
    for name, values in _by_key(documents).items():
        found = [
            f'{name}.{key}' if key else name
            for key, its in _parts(values).items()
            if len(_variants(its)) > 1
        ]
        differing += found
        joined[name] = (
            cells.Cell(next(iter(values.values())))
            if folded and not found
            else cells.Cell(values, lambda its: '\n'.join(_lines(its)))
        )
    joined['answered_by'] = cells.Cell(list(answers))
    joined['differences'] = cells.Cell(differing)
    return list(joined), list(joined.values())
