# SPDX-License-Identifier: Apache-2.0
"""Wraps Glance's SQL data API and retries calls where that is safe.

Each public function of ``glance.db.sqlalchemy.api`` is read-only or one write
transaction; four also read the result in a second transaction. Since the
connection resolves ambiguous commits, a call that fails before its commit
can be retried, and one that fails afterwards only needs to read its result.
"""

import copy
import functools
import inspect
import logging
import math
import random
import time
import uuid
from collections.abc import Callable
from types import ModuleType
from typing import Any

import webob.exc
from oslo_db import exception
from sqlalchemy import exc as sa_exc

from glance_geo.core import errors
from glance_geo.core.sql_events import SQLEvent
from glance_geo.db.calls import error_mapping
from glance_geo.db.sql import (
    call_context,
    database_errors,
    error_translation,
    events,
)

LOG = logging.getLogger(__name__)

#: Functions that only read, most with one statement.
READERS = frozenset(
    (
        'image_get',
        'image_get_all',
        'image_member_find',
        'image_member_count',
        'image_tag_get_all',
        'user_get_storage_usage',
        'user_get_staging_usage',
        'user_get_image_count',
        'user_get_uploading_count',
        'task_get',
        'metadef_namespace_get_all',
        'metadef_namespace_get',
        'metadef_object_get_all',
        'metadef_object_get',
        'metadef_object_count',
        'metadef_property_get_all',
        'metadef_property_get',
        'metadef_property_count',
        'metadef_resource_type_get',
        'metadef_resource_type_get_all',
        'metadef_resource_type_association_get',
        'metadef_resource_type_association_get_all_by_namespace',
        'metadef_tag_get_all',
        'metadef_tag_get',
        'metadef_tag_count',
        'node_reference_get_by_url',
        'get_hit_count',
        'get_cached_images',
        'get_cached_nodes',
        'get_least_recently_accessed',
        'is_image_cached_for_node',
    )
)
#: Listings that may use follower reads if the operator enables them.
LISTS = frozenset(
    (
        'image_get_all',
        'metadef_namespace_get_all',
        'metadef_object_get_all',
        'metadef_property_get_all',
        'metadef_resource_type_get_all',
        'metadef_tag_get_all',
    )
)
# Glance retries these itself, even after their commit.
_RETRIED_BY_GLANCE = ('image_create', 'image_update', 'image_destroy')
# Not calls of the data API.
_NOT_CALLS = (
    'configure',
    'get_engine',
    'clear_db_env',
    'get_session',
    'session_for_read',
    'session_for_write',
    'is_image_mutable',
    'is_image_visible',
    'visit_delete_from_select',
    'purge_deleted_rows',
    'purge_deleted_rows_from_images',
)
_DATABASE_ERRORS = (
    exception.DBError,
    exception.RetryRequest,
    sa_exc.DBAPIError,
    # All pooled connections are waiting for the database.
    sa_exc.TimeoutError,
)
# The longest delay in seconds before the first retry. It then doubles.
_INITIAL_BACKOFF = 0.004
# The longest delay in seconds before any retry.
_MAX_BACKOFF = 1.0
_TRIES = 20


def _read_back(name: str, api: Any, arguments: dict[str, Any]) -> Any:
    """Read the result of a committed call in one round trip; Glance takes
    two.
    """
    context, values = arguments['context'], arguments['values']
    if name.startswith('image'):
        return api.image_get(
            context,
            arguments.get('image_id') or values['id'],
            v1_mode=arguments.get('v1_mode', False),
        )
    return api.task_get(context, arguments.get('task_id') or values['id'])


_READS_BACK = ('image_create', 'image_update', 'task_create', 'task_update')


def _may_retry(error: Exception, earlier: list[Exception]) -> bool:
    # Below SERIALIZABLE, a concurrent insert appears as a duplicate key. The
    # next attempt sees that row, so only a repeated duplicate is permanent.
    if isinstance(error, exception.DBDuplicateEntry):
        return not any(
            isinstance(each, exception.DBDuplicateEntry)
            and each.value == error.value
            for each in earlier
        )
    return isinstance(
        error, exception.RetryRequest
    ) or error_translation.is_retryable(error)


def _http_error(error: Exception) -> webob.exc.HTTPException:
    """Convert a database error into HTTP 503, unless the request caused it."""
    if isinstance(error, exception.DBDuplicateEntry):
        return webob.exc.HTTPConflict(
            explanation='The name is already in use. The database may ignore '
            'case, accents and trailing spaces when it compares names.'
        )
    if error_translation.classify(error) is error_translation.Failure.INVALID:
        return webob.exc.HTTPBadRequest(
            explanation='A value is too large for the database, or contains a '
            'character that the database cannot store.'
        )
    events.emit(SQLEvent.FAILURE)
    line, public_message = error_translation.explain(error), None
    if isinstance(error, database_errors.AmbiguousCommit):
        public_message = 'it is unknown whether the change was stored'
        line = f'{public_message} ({line})'
    return error_mapping.to_http_error(
        'database', errors.BackendUnavailable(line, public_message)
    )


class _Call:
    """Wraps one function of the data API with retries."""

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        api: 'RetryingAPI',
        seconds: float,
        stale: bool,
        changed: Callable[[], None],
    ):
        self._changed = changed
        self._name, self._api, self._seconds = name, api, seconds
        self._reads_back = name in _READS_BACK
        self._function = (
            inspect.unwrap(function)
            if name in _RETRIED_BY_GLANCE
            else function
        )
        self._signature = inspect.signature(function)
        self._stale = stale and name in LISTS
        # Single-statement reads minus multi-statement reads so far.
        self._singles = _TRIES if name in READERS else -1
        self._changes_image = name.startswith('image_') and name not in READERS

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        result = self._with_retries(arguments, options)
        if self._changes_image:
            self._changed()
        return result

    def _with_retries(
        self, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Any:
        if self._reads_back:
            arguments, options = self._with_id(arguments, options)
        deadline, backoff, single = math.inf, _INITIAL_BACKOFF, True
        failures: list[Exception] = []
        while True:
            context = call_context.CallContext(
                single and self._singles >= 0, self._reads_back, self._stale
            )
            try:
                result = self._attempt(context, arguments, options)
                error_mapping.record_success()
                if context.single:
                    self._singles = min(self._singles + 1, _TRIES)
                return result
            except database_errors.NeedsTransaction:
                single = False
                self._singles -= 1
                continue
            except database_errors.Committed:
                return self._read_result(arguments, options)
            except _DATABASE_ERRORS as error:
                # The time counts from the first failure. Otherwise a hung node
                # would use it up before another node is tried.
                now = time.monotonic()
                deadline = min(deadline, now + self._seconds)
                if (
                    context.committed
                    or now >= deadline
                    or not _may_retry(error, failures)
                ):
                    raise _http_error(error) from error
                failures.append(error)
                LOG.debug(
                    'Retrying database call %s after error %s',
                    self._name,
                    error_translation.sqlstate(error) or type(error).__name__,
                )
            events.emit(SQLEvent.RETRY)
            # Full jitter, so that concurrent writers do not collide again.
            time.sleep(random.random() * backoff)
            backoff = min(2 * backoff, _MAX_BACKOFF)

    def _attempt(
        self,
        context: call_context.CallContext,
        arguments: tuple[Any, ...],
        options: dict[str, Any],
    ) -> Any:
        with call_context.within(context):
            # Some functions modify their arguments.
            return self._function(
                *(_copied(argument) for argument in arguments),
                **{
                    key: _copied(argument) for key, argument in options.items()
                },
            )

    def _with_id(
        self, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Assign a new object's ID in advance, so that it can be read back."""
        bound = self._signature.bind(*arguments, **options)
        if self._name.endswith('_create') and not bound.arguments[
            'values'
        ].get('id'):
            bound.arguments['values'] = {
                **bound.arguments['values'],
                'id': str(uuid.uuid4()),
            }
        return bound.args, bound.kwargs

    def _read_result(
        self, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Any:
        bound = self._signature.bind(*arguments, **options)
        return _read_back(self._name, self._api, dict(bound.arguments))


def _copied(argument: Any) -> Any:
    return (
        copy.deepcopy(argument)
        if isinstance(argument, (dict, list))
        else argument
    )


class RetryingAPI:
    """A proxy for Glance's SQL data API that retries transient failures.

    A call raises ``HTTPBadRequest`` or ``HTTPConflict`` if the database
    refuses a value, and ``HTTPServiceUnavailable`` after any other database
    error. Glance's own exceptions propagate unchanged.

    :param api: ``glance.db.sqlalchemy.api``
    :param seconds: how long to keep retrying a call after its first failure
    :param stale_lists: allow listings to be a few seconds old (follower reads)
    :param changed: called after each change of an image; must not block
    """

    def __init__(
        self,
        api: ModuleType,
        seconds: float = 15.0,
        stale_lists: bool = False,
        changed: Callable[[], None] = lambda: None,
    ):
        self._api = api
        for name, function in inspect.getmembers(api, inspect.isfunction):
            # One of Glance's decorators does not preserve ``__module__``.
            if (
                function.__module__ in (api.__name__, 'glance.common.utils')
                and name[0] != '_'
                and name not in _NOT_CALLS
            ):
                call = _Call(
                    name, function, self, seconds, stale_lists, changed
                )
                setattr(self, name, functools.wraps(function)(call))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._api, name)
