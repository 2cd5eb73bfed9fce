# SPDX-License-Identifier: Apache-2.0
"""Limits the filters and sort keys of image lists in Glance's SQL data API.

Glance joins one table per tag or property filter. With a marker, it also
repeats all preceding sort keys for each sort key. The statement therefore
grows at least quadratically with the request. Without limits, any user who may
list images could exhaust the memory of glance-api with one request of a few
kilobytes.
"""

from collections.abc import Collection, Mapping
from typing import Any

from glance.common import exception

#: Glance's API offers eight sort keys.
MAX_SORT_KEYS = 20
#: SQLite joins at most 64 tables, including those that Glance always joins.
MAX_FILTERS = 50


def check(filters: Mapping[str, Any], sort_key: Collection[str]) -> None:
    """Check that an image list request has no more than the allowed number of
    filters and sort keys.

    Glance returns HTTP 400 for both errors.

    :raises InvalidParameterValue: there are too many filters, counting each
        tag and property
    :raises InvalidSortKey: there are too many sort keys
    """
    filter_count = sum(
        len(value) if name in ('tags', 'properties') else 1
        for name, value in filters.items()
        if value is not None
    )
    if filter_count > MAX_FILTERS:
        raise exception.InvalidParameterValue(
            f'An image list accepts at most {MAX_FILTERS} tags, properties '
            'and other filters in total, but the request has '
            f'{filter_count}. Use fewer filters. Pass each tag in a separate '
            '"tag" parameter, because every character of a "tags" parameter '
            'counts as one filter.'
        )
    if len(sort_key) > MAX_SORT_KEYS:
        raise exception.InvalidSortKey(
            f'An image list accepts at most {MAX_SORT_KEYS} sort keys, but '
            f'the request has {len(sort_key)}. Give each sort key only once.'
        )


class BoundedAPI:
    """Proxy for Glance's SQL data API that rejects image lists with too many
    filters or sort keys.

    :param api: Glance's SQL data API, or a wrapper around it
    """

    def __init__(self, api: Any):
        self._api = api

    def __getattr__(self, name: str) -> Any:
        return getattr(self._api, name)

    def image_get_all(
        self,
        context: Any,
        filters: Any = None,
        marker: Any = None,
        limit: Any = None,
        sort_key: Any = None,
        *arguments: Any,
        **options: Any,
    ) -> Any:
        check(filters or {}, sort_key or ())
        return self._api.image_get_all(
            context, filters, marker, limit, sort_key, *arguments, **options
        )
