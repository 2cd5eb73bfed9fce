# SPDX-License-Identifier: Apache-2.0
"""Faults of disks and databases that need no privileges."""

import contextlib
import copy
import shutil

from glance_geo.core import errors

MARKER = b'<damaged by '
"""The start of all corrupt image data."""


@contextlib.contextmanager
def unmounted(directory):
    """Replace a directory with an empty mount point, within a block."""
    disk = directory.rename(directory.with_name('unmounted'))
    directory.mkdir()
    try:
        yield
    finally:
        shutil.rmtree(directory)
        disk.rename(directory)


def refuses_to_start(node):
    """Start a node, and return True if it reports a wrong disk instead."""
    try:
        node.start()
    except errors.StoreUnusable as error:
        node.kill()
        return 'Is its disk mounted?' in str(error)
    return False


def marker(node):
    """Return the bytes with which a node's faults overwrite image data."""
    return MARKER + f'{node}>'.encode()


def overwrite(data, part, node):
    """Return some data in which a node's marker has replaced a part."""
    return data.replace(part[: len(marker(node))], marker(node))


@contextlib.contextmanager
def lagging_standby(backend):
    """Undo all changes that a block makes to a backend in memory."""
    standby = copy.deepcopy(
        (backend._entries, backend._terms, backend._indexes, backend._number)
    )
    yield
    backend._entries, backend._terms, backend._indexes, backend._number = (
        standby
    )
