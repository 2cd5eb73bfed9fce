# SPDX-License-Identifier: Apache-2.0
"""Helpers that build JSON schemas. The API reference shows the
descriptions.
"""

from typing import Any

Schema = dict[str, Any]

LIMIT = 100
"""The number of items per page if the request sets no limit."""
LIMIT_MAXIMUM = 1000
"""The largest limit that a request may set, which bounds a response."""


def text(description: str, **rules: Any) -> Schema:
    """Return the JSON schema of a string; ``rules`` are extra schema
    keywords.
    """
    return {'type': 'string', 'description': description, **rules}


def name(description: str) -> Schema:
    """Return the JSON schema of a string of 1 to 255 characters."""
    return text(description, minLength=1, maxLength=255)


def word(description: str, *words: str) -> Schema:
    """Return the JSON schema of a string that must be one of ``words``."""
    return text(description, enum=[str(choice) for choice in words])


def integer(description: str, **rules: Any) -> Schema:
    """Return the JSON schema of an integer; ``rules`` are extra keywords."""
    return {'type': 'integer', 'description': description, **rules}


def number(description: str) -> Schema:
    """Return the JSON schema of a number."""
    return {'type': 'number', 'description': description}


def flag(description: str, **rules: Any) -> Schema:
    """Return the JSON schema of a boolean; ``rules`` are extra schema
    keywords.
    """
    return {'type': 'boolean', 'description': description, **rules}


def array(description: str, items: Schema | None = None) -> Schema:
    """Return the JSON schema of an array, whose items are strings by
    default.
    """
    return {
        'type': 'array',
        'description': description,
        'items': items or {'type': 'string'},
    }


def or_null(schema: Schema) -> Schema:
    """Return a copy of a JSON schema that also accepts null."""
    words = {'enum': [*schema['enum'], None]} if 'enum' in schema else {}
    return {**schema, 'type': [schema['type'], 'null'], **words}


def some_of(**properties: Schema) -> Schema:
    """Return the JSON schema of an object with only these optional
    properties.
    """
    return {
        'type': 'object',
        'properties': properties,
        'additionalProperties': False,
    }


def all_of(**properties: Schema) -> Schema:
    """Return the JSON schema of an object with exactly these properties."""
    return {**some_of(**properties), 'required': list(properties)}


def page(plural: str, item: Schema, /, **extra: Schema) -> Schema:
    """Return the JSON schema of a paginated response, with its ``next`` link.

    :param plural: the key of the item array
    :param item: the schema of one item
    :param extra: the schemas of additional top-level properties
    """
    return all_of(
        **extra,
        **{plural: array('One page of the list.', item)},
        next=or_null(text('Path of the next page, or null on the last page.')),
    )


def paged(**filters: Schema) -> Schema:
    """Return the JSON schema of a query with ``limit``, ``marker`` and
    filters.
    """
    pagination = {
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
    return some_of(**{**pagination, **filters})


IMAGE = text('ID of the image.')
SITE = text('Name of the site.')
HERE = text('Name of the site that served the request.')
