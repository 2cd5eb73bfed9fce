# SPDX-License-Identifier: Apache-2.0
"""Parts of JSON schemas. Their descriptions are the API reference's text."""

from typing import Any

Schema = dict[str, Any]

LIMIT, LIMIT_MAXIMUM = 100, 1000


def text(description: str, **rules: Any) -> Schema:
    return {'type': 'string', 'description': description, **rules}


def name(description: str) -> Schema:
    """Return the schema of a short text that a caller sends."""
    return text(description, minLength=1, maxLength=255)


def word(description: str, *words: str) -> Schema:
    return text(description, enum=[str(each) for each in words])


def integer(description: str, **rules: Any) -> Schema:
    return {'type': 'integer', 'description': description, **rules}


def number(description: str) -> Schema:
    return {'type': 'number', 'description': description}


def flag(description: str, **rules: Any) -> Schema:
    return {'type': 'boolean', 'description': description, **rules}


def array(description: str, items: Schema | None = None) -> Schema:
    """Return the schema of a list; of texts, if nothing else is said."""
    return {
        'type': 'array',
        'description': description,
        'items': items or {'type': 'string'},
    }


def or_null(schema: Schema) -> Schema:
    words = {'enum': [*schema['enum'], None]} if 'enum' in schema else {}
    return {**schema, 'type': [schema['type'], 'null'], **words}


def some_of(**properties: Schema) -> Schema:
    """Return the schema of an object that may have these, and no others."""
    return {
        'type': 'object',
        'properties': properties,
        'additionalProperties': False,
    }


def all_of(**properties: Schema) -> Schema:
    """Return the schema of an object that has exactly these."""
    return {**some_of(**properties), 'required': list(properties)}


def page(plural: str, item: Schema, /, **beside: Schema) -> Schema:
    """Return the schema of one page of a list."""
    return all_of(
        **beside,
        **{plural: array('One page of the list.', item)},
        next=or_null(text('Path of the next page, or null on the last page.')),
    )


def paged(**filters: Schema) -> Schema:
    """Return the schema of a list's query."""
    usual = {
        'limit': integer(
            f'Maximum number of items per page (default: {LIMIT}).',
            minimum=1,
            maximum=LIMIT_MAXIMUM,
        ),
        'marker': text(
            'Pagination marker, taken from the ``next`` link of the '
            'previous page.',
            maxLength=1024,
        ),
    }
    return some_of(**{**usual, **filters})


IMAGE = text('ID of the image.')
SITE = text('Name of the site.')
HERE = text('Name of the site that served the request.')
