# SPDX-License-Identifier: Apache-2.0
"""The tables of the chunk index.

- ``chunks``: (hash, domain) -> location in a pack, and the epoch of last use
- ``packs``: number -> file name, indexed bytes, and live bytes at the last
  count; the row is added before the file is created
- ``scopes``: deduplication domain -> project; all projects share domain 0
- ``refs``: uploads and downloaded replicas whose chunks must be kept
- ``sessions``: running writers, each with its start epoch and current pack
- ``checks``: deletion requests that the metadata has not confirmed yet
- ``leases``: unused; release 0.10.0 fails on an index without this table
- ``damaged``: quarantined rows of ``chunks``, with the reason
- ``unsettled``: images whose new references or deletion requests have not been
  compared with the metadata yet
- ``counts``: complete manifests, with the quarantine counter at the time
- ``meta``: the epoch; the statistics of the last garbage collection; the
  garbage counter, now and at the start of that run; the quarantine counter;
  and the total size of the packs

Triggers maintain the derived values for every process that writes, which
avoids full table scans.
"""

import sqlite3
from collections.abc import Callable
from pathlib import Path

from glance_geo.core import errors

VERSION = 4
SHARED = 0

_TRIGGERS = {
    'unsettled_refs AFTER INSERT ON refs': (
        'INSERT OR IGNORE INTO unsettled VALUES (new.image)',
        'DELETE FROM counts WHERE image = new.image AND '
        'manifest = new.manifest',
    ),
    'counts_refs AFTER DELETE ON refs': (
        'DELETE FROM counts WHERE image = old.image AND '
        'manifest = old.manifest',
    ),
    'unsettled_checks AFTER INSERT ON checks': (
        'INSERT OR IGNORE INTO unsettled VALUES (new.image)',
    ),
    'damage_found AFTER INSERT ON damaged': (
        "UPDATE meta SET value = value + 1 WHERE key = 'damage'",
    ),
    'damage_gone AFTER DELETE ON damaged': (
        "UPDATE meta SET value = value + 1 WHERE key = 'damage'",
    ),
    'pack_entered AFTER INSERT ON packs': (
        "UPDATE meta SET value = value + new.entered WHERE key = 'pack_bytes'",
    ),
    'pack_grown AFTER UPDATE OF entered ON packs': (
        'UPDATE meta SET value = value + new.entered - old.entered WHERE '
        "key = 'pack_bytes'",
    ),
    'pack_gone AFTER DELETE ON packs': (
        "UPDATE meta SET value = value - old.entered WHERE key = 'pack_bytes'",
    ),
}
# Split at semicolons, so no name or string may contain one.
_TABLES = """
CREATE TABLE scopes (id INTEGER PRIMARY KEY, project TEXT NOT NULL UNIQUE);
INSERT INTO scopes VALUES (0, '');
CREATE TABLE packs (id INTEGER PRIMARY KEY AUTOINCREMENT,
    file TEXT NOT NULL UNIQUE, live INTEGER,
    entered INTEGER NOT NULL DEFAULT 0);
CREATE TABLE chunks (
    name BLOB NOT NULL, scope INTEGER NOT NULL, pack INTEGER NOT NULL,
    offset INTEGER NOT NULL, stored INTEGER NOT NULL, raw INTEGER NOT NULL,
    codec INTEGER NOT NULL, epoch INTEGER NOT NULL,
    PRIMARY KEY (name, scope)) WITHOUT ROWID;
CREATE TABLE refs (
    image TEXT NOT NULL, manifest BLOB NOT NULL, nonce TEXT NOT NULL,
    scope INTEGER NOT NULL, blob BLOB, used INTEGER NOT NULL,
    PRIMARY KEY (image, manifest, nonce)) WITHOUT ROWID;
CREATE TABLE sessions (id TEXT PRIMARY KEY, epoch INTEGER NOT NULL,
    file TEXT) WITHOUT ROWID;
CREATE TABLE checks (image TEXT NOT NULL, manifest BLOB NOT NULL,
    nonce TEXT NOT NULL, PRIMARY KEY (image, manifest, nonce))
    WITHOUT ROWID;
CREATE TABLE leases (image TEXT NOT NULL, manifest BLOB NOT NULL,
    node TEXT NOT NULL, granted INTEGER NOT NULL,
    PRIMARY KEY (image, manifest, node)) WITHOUT ROWID;
CREATE TABLE damaged (
    name BLOB NOT NULL, scope INTEGER NOT NULL, pack INTEGER NOT NULL,
    offset INTEGER NOT NULL, stored INTEGER NOT NULL, raw INTEGER NOT NULL,
    codec INTEGER NOT NULL, why TEXT NOT NULL, noticed INTEGER NOT NULL,
    PRIMARY KEY (name, scope, pack, offset)) WITHOUT ROWID;
CREATE TABLE meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
INSERT INTO meta VALUES ('epoch', 1), ('garbage', 1), ('collected', 0),
    ('damage', 0), ('pack_bytes', 0);
CREATE TABLE unsettled (image TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE counts (image TEXT NOT NULL, manifest BLOB NOT NULL,
    chunks INTEGER NOT NULL, stored INTEGER NOT NULL,
    damage INTEGER NOT NULL, PRIMARY KEY (image, manifest)) WITHOUT ROWID;
"""


def prepare(
    connection: sqlite3.Connection,
    path: Path,
    before_create: Callable[[], None],
) -> None:
    """Create the tables of a new index, within the caller's transaction.

    Does nothing if the index already has the current version.

    :param before_create: called before the tables are created; raises if the
        store must not start with an empty index
    :raises StoreUnusable: the index has another format version
    """
    (version,) = connection.execute('PRAGMA user_version').fetchone()
    if version == VERSION:
        return
    if version != 0:
        raise errors.StoreUnusable(
            f'index {path} has the unsupported version {version}; this '
            f'release reads version {VERSION}'
        )
    before_create()
    for statement in _TABLES.split(';'):
        connection.execute(statement)
    for trigger, statements in _TRIGGERS.items():
        connection.execute(
            f'CREATE TRIGGER {trigger} BEGIN {"; ".join(statements)}; END'
        )
    connection.execute(f'PRAGMA user_version={VERSION}')
