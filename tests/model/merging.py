# SPDX-License-Identifier: Apache-2.0
"""Concurrent edits of metadata, and the merge rules that they must follow.

The rules of ``doc/source/merging.rst`` are implemented again here, because an
oracle that called the merge code would share its bugs.
"""

import collections
import contextlib
import json
from typing import Any, NamedTuple

import webob.exc
from glance.common import exception

from glance_geo.core.records.record import includes
from tests.model.ledger import writes_at
from tests.support.cloud.images import RequestFailed

FIELDS = {
    'color': ('red', 'green', 'blue', None),
    'min_disk': (1, 2, 3),
    'visibility': ('public', 'community', 'shared', 'private'),
    'tag': (True, False),
    'member': (True, False),
    'deactivated': (True, False),
}
"""The values of each edited field. ``color`` is a property, which None
removes. The visibilities go from the widest to the narrowest."""

# The fields whose concurrent values are never shown as a conflict.
_FLAGS = 'tag', 'member', 'deactivated'
_TAG = 'tested'
GUEST = 'guest'
"""The second project, which is also the only member of images."""
_REFUSALS = (
    RequestFailed,
    exception.Duplicate,
    exception.NotFound,
    webob.exc.HTTPException,
)


class Edit(NamedTuple):
    """An acknowledged change of one of the ``FIELDS``.

    :ivar vector: the version vector of the image's record after the change
    """

    value: Any
    vector: dict[str, int]


def _call(node, function, *arguments):
    """Call a function of a node's data API."""
    return node.api.program.run(
        getattr(node.api.db, function), node.images.context, *arguments
    )


def read(node, id):
    """Return the shown value of each field, and the values in conflict."""
    image = node.images.show(id)
    properties = image.extra_properties
    shown = {
        'color': properties.get('color'),
        'min_disk': image.min_disk,
        'visibility': image.visibility,
        'tag': _TAG in image.tags,
        'member': bool(_call(node, 'image_member_find', id)),
        'deactivated': image.status == 'deactivated',
    }
    conflicts = json.loads(properties.get('os_geo_conflicts', '{}'))
    return shown, {
        field: {entry['value'] for entry in conflicts.get(field, ())}
        for field in FIELDS
    }


def write(node, id, field, value):
    """Change one of the ``FIELDS``."""
    if field == 'tag':
        node.images.update(id, tags={_TAG} if value else set())
    elif field == 'deactivated':
        node.images.update(id, status='deactivated' if value else 'active')
    elif field != 'member':
        node.images.update(id, **{field: value})
    elif value:
        _call(node, 'image_member_create', {'image_id': id, 'member': GUEST})
    else:
        for member in _call(node, 'image_member_find', id):
            _call(node, 'image_member_delete', member['id'])


def check_access(ledger, node, image):
    """Check that the guest has the access that a node's record grants."""
    shown, _ = read(node, image.id)
    guest, is_owner = node.images.of(GUEST), image.owner == GUEST
    is_visible = (
        is_owner
        or shown['visibility'] in ('public', 'community')
        or (shown['visibility'] == 'shared' and shown['member'])
    )
    ledger.require(
        _is_allowed(guest.show, image.id) == is_visible
        and (is_visible or image.id not in guest.list())
        and (is_owner or not _is_allowed(guest.update, image.id, min_disk=9)),
        'P7: a project has only the access that it was given',
        (node, image, shown),
    )


def _is_allowed(request, id, **values):
    with contextlib.suppress(RequestFailed):
        request(id, **values)
        return True
    return False


def _latest_values(edits):
    """Return the values of the edits that no later edit has seen."""
    return {
        edit.value
        for index, edit in enumerate(edits)
        if not any(
            includes(later.vector, edit.vector) for later in edits[index + 1 :]
        )
    }


def _winners(field, values):
    """Return those of some concurrent values that a site may show."""
    if field in ('tag', 'deactivated'):
        return {any(values)}
    if field == 'member':
        return {all(values)}
    if field == 'visibility':
        return {max(values, key=FIELDS[field].index)}
    return values - {None} or {None}


class Edits:
    """Changes the ``FIELDS`` of images, and checks the merged result."""

    def __init__(self, ledger):
        self._ledger = ledger
        self._edits = collections.defaultdict(list)

    def edit(self, node, image, field, value):
        """Change a field, unless the site refuses or has that value."""
        with contextlib.suppress(*_REFUSALS):
            if read(node, image.id)[0][field] != value:
                image.requested.add((field, value))
                write(node, image.id, field, value)
                edit = Edit(value, writes_at(node, image))
                self._edits[image, field].append(edit)

    def check(self, node):
        """Check a node that has received all writes."""
        listed = node.images.list()
        for (image, field), edits in self._edits.items():
            # A protection or a revert can undo the changes of an edge site.
            if (
                image.id not in listed
                or image.is_uncertain
                or ('protected', True) in image.requested
                or self._ledger.stolen
            ):
                continue
            values = _latest_values(edits)
            shown, conflicts = read(node, image.id)
            details = node, image, field, values, shown, conflicts
            self._ledger.require(
                shown[field] in _winners(field, values),
                'P4: concurrent edits follow the merge rules',
                details,
            )
            is_conflict = len(values) > 1 and field not in _FLAGS
            self._ledger.require(
                conflicts[field] == (values if is_conflict else set()),
                'P4: exactly the concurrent values are in conflict',
                details,
            )


def toggle_namespace(ledger, node, label):
    """Delete the namespace with a fixed name, or create it if there is none.

    :param label: identifies a new namespace, even after it is renamed
    """
    name = 'OS::Model'
    with contextlib.suppress(*_REFUSALS):
        for row in _call(node, 'metadef_namespace_get_all'):
            if row['namespace'] == name:
                _call(node, 'metadef_namespace_delete', name)
                ledger.namespaces.discard(row['display_name'])
                ledger.deleted_namespaces.add(row['display_name'])
                return
        values = {'namespace': name, 'display_name': label, 'owner': 'demo'}
        _call(node, 'metadef_namespace_create', values)
        ledger.namespaces.add(label)


def check_namespaces(ledger, node):
    """Check the namespaces of a node that has received all writes."""
    rows = _call(node, 'metadef_namespace_get_all')
    labels = [row['display_name'] for row in rows]
    ledger.require(
        len(set(labels)) == len(labels)
        and ledger.namespaces <= set(labels)
        and ledger.deleted_namespaces.isdisjoint(labels),
        'P4: each namespace exists once, until it is deleted',
        (node, labels, ledger.namespaces, ledger.deleted_namespaces),
    )
