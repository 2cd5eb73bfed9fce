# SPDX-License-Identifier: Apache-2.0
"""Generate the API reference from the routes, and maintain its samples.

The documentation is built without this package, so pages and samples are
committed. Tests compare them with the code; ``make api-ref`` rewrites them.
"""

import inspect
import json
import os
import re
import textwrap

from glance_geo.rest import routes
from glance_geo.rest.calls import PREFIX
from tests import ROOT
from tests.support.sites.geo_api import ask

DIRECTORY = ROOT / 'doc' / 'source' / 'api-ref'
REWRITES = bool(os.environ.get('GLANCE_GEO_TEST_WRITE_API_REF'))

# Keys whose values are measured or depend on the time of the request.
_MEASURED = {
    *('rtt_ms', 'measured', 'bytes_per_s', 'synced_seconds_ago', 'since'),
    *('writes_to_send', 'writes_to_receive', 'transferred_bytes', 'sources'),
    *('received_bytes', 'sent_bytes', 'stored_bytes', 'next_attempt', 'error'),
    'reported_at',
}
_VARYING = re.compile(
    r'[\d-]{10}T[\d:]{8}Z|[\da-f-]{36}|^\d{16}$|:\d+$|^[\w=-]{60,}$|(?<=/).+'
)


# -- samples --------------------------------------------------------------
def _path(route, part):
    return DIRECTORY / 'samples' / f'{route.name}-{part}.json'


def _masked(value):
    """Return a document with the values masked that differ between runs."""
    if isinstance(value, dict):
        return {
            key: '*' if key in _MEASURED else _masked(item)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return list(map(_masked, value))
    return _VARYING.sub('*', value) if isinstance(value, str) else value


class Samples:
    """Calls the API, and compares requests and responses with the samples.

    :ivar missing: the operations that were not called yet
    """

    def __init__(self):
        self.missing = {route.name for route in routes.ALL}

    def __call__(self, client, line, body=None):
        method, path = line.partition('?')[0].split()
        route, _ = routes.find(method, (PREFIX + path).rstrip('/'))
        self.missing.remove(route.name)
        response = ask(client, line, body)
        for part, real in (('request', body), ('response', response)):
            if real is None:
                continue
            if REWRITES:
                _path(route, part).write_text(
                    json.dumps(real, indent=2) + '\n'
                )
            sample = json.loads(_path(route, part).read_text())
            assert _masked(real) == _masked(sample), (line, real)
        return response


# -- pages ----------------------------------------------------------------
def _rows(schema, where, prefix=''):
    for name, field in schema.get('properties', {}).items():
        kind = field.get('type', 'any')
        optional = '' if name in schema.get('required', ()) else ' (optional)'
        words = ', '.join(f'``{word}``' for word in field.get('enum', ()))
        yield (
            f'``{prefix}{name}``{optional}',
            where,
            kind if isinstance(kind, str) else ' or '.join(kind),
            field['description'] + (f' One of {words}.' if words else ''),
        )
        yield from _rows(field, where, f'{prefix}{name}.')
        yield from _rows(field.get('items', {}), where, f'{prefix}{name}[].')


def _table(title, head, rows):
    lines = '\n'.join(
        ', '.join(f'"{cell}"' for cell in row) for row in (head, *rows)
    )
    return f'.. csv-table:: {title}\n   :header-rows: 1\n\n' + textwrap.indent(
        lines, '   '
    )


def _operation(route):
    title, _, text = inspect.getdoc(route.handler).partition('\n\n')
    yield f'{title[:-1]}\n{"-" * len(title[:-1])}'
    yield f'**{route.method}** ``{route.path}``'
    if text:
        yield text
    yield f'Operation ``{route.name}``; policy rule ``{route.rule.name}``.'
    parts = {
        'request': [
            *_rows(route.query, 'query'),
            *_rows(route.request or {}, 'body'),
        ],
        'response': list(_rows(route.response, 'body')),
    }
    for part, rows in parts.items():
        if rows:
            yield _table(
                part.title(), ('Name', 'In', 'Type', 'Description'), rows
            )
        if _path(route, part).exists():
            yield (
                f'.. literalinclude:: samples/{_path(route, part).name}\n'
                f'   :language: json'
            )


def pages():
    """Return path -> text of each page of the reference."""
    sections = {
        title: [part for route in group for part in _operation(route)]
        for title, group in routes.GROUPS.items()
    }
    return {
        DIRECTORY / (re.sub(r'\W+', '-', title.lower()) + '.rst'): '\n\n'.join(
            [
                '.. Written by "make api-ref" from glance_geo/rest.',
                f'{title}\n{"=" * len(title)}',
                *parts,
            ]
        )
        + '\n'
        for title, parts in sections.items()
    }
