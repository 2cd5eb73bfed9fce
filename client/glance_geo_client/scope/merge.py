# SPDX-License-Identifier: Apache-2.0
"""Merges the command output of several sites into one table."""

import collections
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo_client import cells

Table = tuple[Sequence[str], Sequence[Any]]
"""Headings and rows, or the names and values of fields."""


def comparison_key(value: Any) -> str:
    """Return a canonical string for comparing values, ignoring list order.

    The order is ignored because Glance returns tags in any order.
    """
    value = cells.raw_value(value)
    if isinstance(value, Mapping):
        parts = (
            f'{key!r}:{comparison_key(item)}' for key, item in value.items()
        )
        return '{' + ','.join(sorted(parts)) + '}'
    if isinstance(value, list | tuple):
        return '[' + ','.join(sorted(map(comparison_key, value))) + ']'
    return json.dumps(value, default=str)


def rows(results: Mapping[str, Table]) -> Table:
    """Merge the tables of several sites, listing identical rows once.

    :param results: maps each site name to its (headings, rows)
    :returns: a table with an added column of the sites that returned each row
    """
    headings = next(iter(results.values()))[0]
    merged: dict[Any, tuple[Any, list[str]]] = {}
    for site, (_, site_rows) in results.items():
        # Identical rows from the same site are distinct objects, so keep them
        # all.
        seen: collections.Counter[Any] = collections.Counter()
        for row in site_rows:
            key = tuple(map(comparison_key, row))
            seen[key] += 1
            merged.setdefault((key, seen[key]), (row, []))[1].append(site)
    return [*headings, 'Answered By' if 'Site' in headings else 'Site'], [
        [*row, cells.Cell(sites)] for row, sites in merged.values()
    ]


def images(results: Mapping[str, Table], order: str) -> Table:
    """Merge the ``image list`` tables of several sites, one row per image.

    Each row comes from the first site that lists the image. Two added columns
    name the sites that list it and the sites whose row differs.

    :param results: maps each site name to its (headings, rows)
    :param order: the value of ``--sort``; ignored if it names a column that is
        not in the table
    """
    headings = list(next(iter(results.values()))[0])
    by_id = headings.index('ID')
    merged: dict[str, tuple[Any, list[str], list[str]]] = {}
    for site, (_, site_rows) in results.items():
        for row in site_rows:
            first, sites, differing = merged.setdefault(
                row[by_id], (row, [], [])
            )
            sites.append(site)
            if row != first and [*map(comparison_key, row)] != [
                *map(comparison_key, first)
            ]:
                differing.append(site)
    joined = [
        [*row, cells.Cell(sites), cells.Cell(differing)]
        for row, sites, differing in merged.values()
    ]
    _sort(joined, headings, order)
    return [*headings, 'Site', 'Differs At'], joined


def _sort(joined: list[Any], headings: Sequence[str], order: str) -> None:
    names = [heading.lower().replace(' ', '_') for heading in headings]
    keys = [key.strip().partition(':') for key in order.split(',')]
    if all(name in names for name, _, _ in keys):
        for name, _, direction in reversed(keys):
            at = names.index(name)
            # Compare values as strings, as the standard command does.
            joined.sort(
                key=lambda row: str(row[at]),  # noqa: B023
                reverse=direction == 'desc',
            )


def _variants(values: Mapping[str, Any]) -> list[tuple[Any, list[str]]]:
    """Return each distinct value of a field, with the sites that have it."""
    variants: dict[str, tuple[Any, list[str]]] = {}
    for site, value in values.items():
        variants.setdefault(comparison_key(value), (value, []))[1].append(site)
    return list(variants.values())


def _by_key(documents: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Transpose {site: {key: value}} to {key: {site: value}}."""
    documents = {site: document or {} for site, document in documents.items()}
    keys = dict.fromkeys(
        key for document in documents.values() for key in document
    )
    return {
        key: {
            site: cells.raw_value(document.get(key))
            for site, document in documents.items()
        }
        for key in keys
    }


def _parts(values: Mapping[str, Any]) -> dict[str, Any]:
    """Split a mapping field such as "properties" by key; others get key ''."""
    if all(isinstance(value, Mapping | None) for value in values.values()):
        return _by_key(values)
    return {'': values}


def _lines(values: Mapping[str, Any]) -> Iterator[str]:
    for key, by_site in _parts(values).items():
        label, variants = f'{key}=' if key else '', _variants(by_site)
        for value, sites in variants:
            if len(variants) == 1:
                yield label + cells.format_value(value)
            else:
                text = '(none)' if value is None else cells.format_value(value)
                yield f'* {cells.format_value(sites)}: {label}{text}'


def fields(results: Mapping[str, Table], collapse_equal: bool) -> Table:
    """Merge the output of a ``show`` command from several sites.

    :param results: maps each site name to its (field names, values)
    :param collapse_equal: give one value, instead of one per site, if all
        sites agree
    :returns: (field names, values), with the added fields ``answered_by`` and
        ``differences``
    """
    documents = {
        site: dict(zip(*entry, strict=True)) for site, entry in results.items()
    }
    joined, differing = {}, []
    for name, values in _by_key(documents).items():
        differences = [
            f'{name}.{key}' if key else name
            for key, entry in _parts(values).items()
            if len(_variants(entry)) > 1
        ]
        differing += differences
        joined[name] = (
            cells.Cell(next(iter(values.values())))
            if collapse_equal and not differences
            else cells.Cell(values, lambda entry: '\n'.join(_lines(entry)))
        )
    joined['answered_by'] = cells.Cell(list(results))
    joined['differences'] = cells.Cell(differing)
    return list(joined), list(joined.values())
