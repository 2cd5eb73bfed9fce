# SPDX-License-Identifier: Apache-2.0
"""Data API functions for Glance's tasks.

Expiry is computed when a task is read, so listing tasks writes nothing. A task
that never finished also expires once no worker can still be running it; see
``core/records/lifetimes.py``.
"""

import json
import uuid
from collections.abc import Mapping
from typing import Any

from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.records import image_fields, lifetimes
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.base import DataAPICalls, now_us
from glance_geo.db.calls.namespace_rows import page, sort_rows
from glance_geo.db.records import index_terms

_COLUMNS = (
    'type',
    'status',
    'owner',
    'expires_at',
    'created_at',
    'updated_at',
    'deleted_at',
    'deleted',
    'image_id',
    'request_id',
    'user_id',
)
_INFO = ('input', 'result', 'message')
_TIMES = ('expires_at', *image_fields.TIMES)
_JSON = ('input', 'result')


def _to_fields(values: Mapping[str, Any]) -> dict[str, Any]:
    fields = {}
    for name in (*_COLUMNS, *_INFO):
        if name in values:
            value = values[name]
            if name in _TIMES:
                value = image_fields.to_us(value)
            elif name in _JSON and value is not None:
                value = json.dumps(value)
            fields[name] = value
    return fields


def _row(record: Record, with_info: bool = True) -> Row:
    values = resolved_values(record)
    row = Row(id=record.id)
    for name in _COLUMNS:
        value = values.get(name)
        row[name] = image_fields.from_us(value) if name in _TIMES else value
    row['deleted'] = bool(row['deleted'])
    if with_info:
        for name in _INFO:
            value = values.get(name)
            row[name] = (
                json.loads(value)
                if name in _JSON and value is not None
                else value
            )
    return row


class TaskCalls(DataAPICalls):
    """Data API functions for Glance's asynchronous tasks (``task_*``)."""

    def task_create(self, context, values):
        values = dict(values)
        task_id = values.pop('id', None) or str(uuid.uuid4())
        now = now_us()
        fields: dict[str, Any] = {
            'created_at': now,
            'updated_at': now,
            'deleted': False,
        }
        fields.update(
            (name, value)
            for name, value in _to_fields(values).items()
            if not (name in ('created_at', 'updated_at') and value is None)
        )

        def create(stored: Record | None) -> dict[str, Any]:
            if stored is not None:
                raise exception.Duplicate(f'Task {task_id} already exists')
            return fields

        try:
            return _row(self._records.create('task', task_id, create))
        except errors.IdTaken as error:
            raise exception.Duplicate(
                f'Task {task_id} already exists'
            ) from error

    @staticmethod
    def _is_visible(context: Any, row: Row) -> bool:
        return (
            context.is_admin
            or row['owner'] is None
            or (context.owner is not None and context.owner == row['owner'])
        )

    @staticmethod
    def _expire(record: Record, row: Row, now: int) -> Row:
        """Mark the row as deleted if the task has expired."""
        expires_at = lifetimes.expiry(record)
        if not row['deleted'] and expires_at is not None and expires_at <= now:
            row['deleted'] = True
            row['deleted_at'] = image_fields.from_us(expires_at)
        return row

    def _task(
        self,
        context: Any,
        task_id: str,
        record: Record | None,
        force_show_deleted: bool = False,
    ) -> Row:
        row = None if record is None else _row(record)
        if row is None or (
            row['deleted']
            and not force_show_deleted
            and not context.can_see_deleted
        ):
            raise exception.TaskNotFound(task_id=task_id)
        if not self._is_visible(context, row):
            raise exception.Forbidden(
                f'Forbidding request, task {task_id} is not visible'
            )
        return row

    def task_get(self, context, task_id, force_show_deleted=False):
        return self._task(
            context,
            task_id,
            self._records.get('task', task_id),
            force_show_deleted,
        )

    def task_update(self, context, task_id, values):
        fields = _to_fields(
            {
                name: value
                for name, value in values.items()
                if name
                not in (
                    'created_at',
                    'updated_at',
                    'deleted_at',
                    'deleted',
                    'id',
                )
            }
        )
        fields['deleted'] = False

        def change(stored: Any) -> dict[str, Any]:
            self._task(context, task_id, stored)
            current = resolved_values(stored)
            changes = {
                name: value
                for name, value in fields.items()
                if name not in current or current[name] != value
            }
            changes['updated_at'] = now_us()
            return changes

        return _row(self._records.update('task', task_id, change))

    def task_delete(self, context, task_id):
        def change(stored: Any) -> dict[str, Any]:
            self._task(context, task_id, stored)
            now = now_us()
            return {'deleted': True, 'deleted_at': now, 'updated_at': now}

        return _row(self._records.update('task', task_id, change))

    def tasks_get_by_image(self, context, image_id):
        prefix = index_terms.ordered(image_id)
        now = now_us()
        tasks = []
        for record in self._records.walk(
            'task.image', prefix, index_terms.after(prefix)
        ):
            row = self._expire(record, _row(record), now)
            expires_at = lifetimes.expiry(record)
            expired = expires_at is not None and expires_at < now
            if expired or (row['deleted'] and not context.can_see_deleted):
                continue
            if self._is_visible(context, row):
                tasks.append(row)
        # Oldest first, like Glance's SQL data API.
        return sorted(tasks, key=lambda row: (row['created_at'], row['id']))

    def task_get_all(
        self,
        context,
        filters=None,
        marker=None,
        limit=None,
        sort_key='created_at',
        sort_dir='desc',
        admin_as_user=False,
    ):
        # A webob MultiDict yields every value of a repeated filter.
        filter_items = list((filters or {}).items())
        deleted = [
            bool(value) for name, value in filter_items if name == 'deleted'
        ]
        all_owners = context.is_admin or admin_as_user or context.owner is None
        now = now_us()
        tasks = []
        for record in self._records.list('task'):
            row = self._expire(record, _row(record, with_info=False), now)
            if not all_owners and row['owner'] != context.owner:
                continue
            if all(row['deleted'] == value for value in deleted) and all(
                row[name] == value
                for name, value in filter_items
                if name != 'deleted' and value is not None and name in row
            ):
                tasks.append(row)
        if marker is not None:
            marker_row = self.task_get(
                context, marker, force_show_deleted=any(deleted[:1])
            )
            if all(row['id'] != marker for row in tasks):
                # A marker is valid even if the filters exclude its row.
                tasks.append(marker_row)
        if sort_key not in ('id', *_COLUMNS):
            raise exception.InvalidSortKey()
        sort_rows(tasks, sort_key, sort_dir, _COLUMNS)
        return page(tasks, marker, limit)
