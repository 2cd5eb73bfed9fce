# SPDX-License-Identifier: Apache-2.0
"""Tasks. Expiry is derived when a task is read: nothing is written by a
list. One that never finished expires too, when nobody can work on it any more
(``core/records/lifetimes.py``)."""

import functools
import json
import uuid
from collections.abc import Mapping
from typing import Any

from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.records import image_fields, lifetimes
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown
from glance_geo.db.calls.base import DataAPICalls, now_us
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


def _stored(values: Mapping[str, Any]) -> dict[str, Any]:
    found = {}
    for name in (*_COLUMNS, *_INFO):
        if name in values:
            value = values[name]
            if name in _TIMES:
                value = image_fields.to_us(value)
            elif name in _JSON and value is not None:
                value = json.dumps(value)
            found[name] = value
    return found


def _place(key: str, row: Mapping[str, Any]) -> tuple[bool, Any]:
    """Return where a task is among others; without a value, it is first."""
    return row[key] is not None, row[key]


def _row(record: Record, with_info: bool = True) -> Row:
    values = shown(record)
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
    """``task_*``."""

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
            for name, value in _stored(values).items()
            if not (name in ('created_at', 'updated_at') and value is None)
        )

        def create(present: Record | None) -> dict[str, Any]:
            if present is not None:
                raise exception.Duplicate(f'Task {task_id} already exists')
            return fields

        try:
            return _row(self._records.create('task', task_id, create))
        except errors.IdTaken as error:
            raise exception.Duplicate(
                f'Task {task_id} already exists'
            ) from error

    @staticmethod
    def _visible(context: Any, row: Row) -> bool:
        return (
            context.is_admin
            or row['owner'] is None
            or (context.owner is not None and context.owner == row['owner'])
        )

    @staticmethod
    def _expire(record: Record, row: Row, now: int) -> Row:
        """Mark a task that has expired."""
        at = lifetimes.expiry(record)
        if not row['deleted'] and at is not None and at <= now:
            row['deleted'] = True
            row['deleted_at'] = image_fields.from_us(at)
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
        if not self._visible(context, row):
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
        fields = _stored(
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

        def change(present: Any) -> dict[str, Any]:
            self._task(context, task_id, present)
            current = shown(present)
            changes = {
                name: value
                for name, value in fields.items()
                if name not in current or current[name] != value
            }
            changes['updated_at'] = now_us()
            return changes

        return _row(self._records.update('task', task_id, change))

    def task_delete(self, context, task_id):
        def change(present: Any) -> dict[str, Any]:
            self._task(context, task_id, present)
            now = now_us()
            return {'deleted': True, 'deleted_at': now, 'updated_at': now}

        return _row(self._records.update('task', task_id, change))

    def tasks_get_by_image(self, context, image_id):
        prefix = index_terms.ordered(image_id)
        now = now_us()
        found = []
        for record in self._records.walk(
            'task.image', prefix, index_terms.after(prefix)
        ):
            row = self._expire(record, _row(record), now)
            at = lifetimes.expiry(record)
            expired = at is not None and at < now
            if expired or (row['deleted'] and not context.can_see_deleted):
                continue
            if self._visible(context, row):
                found.append(row)
        # As SQL gives them: the oldest first.
        return sorted(found, key=lambda row: (row['created_at'], row['id']))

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
        # Of a webob MultiDict: all that a client gave, also by one name.
        wanted = list((filters or {}).items())
        deleted = [bool(value) for name, value in wanted if name == 'deleted']
        everyone = context.is_admin or admin_as_user or context.owner is None
        now = now_us()
        found = []
        for record in self._records.list('task'):
            row = self._expire(record, _row(record, with_info=False), now)
            if not everyone and row['owner'] != context.owner:
                continue
            if all(row['deleted'] == value for value in deleted) and all(
                row[name] == value
                for name, value in wanted
                if name != 'deleted' and value is not None and name in row
            ):
                found.append(row)
        if marker is not None:
            behind = self.task_get(
                context, marker, force_show_deleted=any(deleted[:1])
            )
            if all(row['id'] != marker for row in found):
                # One that the filters leave out marks a place all the same.
                found.append(behind)
        if sort_key not in ('id', *_COLUMNS):
            raise exception.InvalidSortKey()
        keys = ['created_at', 'id']
        if sort_key not in keys:
            keys.insert(0, sort_key)
        for key in reversed(keys):
            found.sort(
                key=functools.partial(_place, key), reverse=sort_dir == 'desc'
            )
        if marker is not None:
            place = next(
                index for index, row in enumerate(found) if row['id'] == marker
            )
            found = found[place + 1 :]
        return found[:limit]
