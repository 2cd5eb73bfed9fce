# SPDX-License-Identifier: Apache-2.0
"""The tables of the chunk index.

``chunks``   (name, scope) -> place in a pack, and the epoch of its last use
``packs``    number -> file, up to where its entries were entered here, and how
             much of it was alive when last counted; a file is entered
             before it is made
``scopes``   number -> project; 0 is what all projects share
``refs``     what keeps a manifest's chunks: an upload's location or a copy
``sessions`` live writers, with the epoch in which each began, and the pack
             that each is writing
``checks``   deletions that metadata has yet to confirm
``leases``   copies that this node keeps because another gave up its own
``damaged``  rows of ``chunks`` that were set aside, and why
``unsettled`` images with references or checks that nobody has held against
             metadata yet
``counts``   manifests that were found whole, and what was damaged then
``meta``     the epoch, what the last collection counted, how often
             something became garbage: now, and when that one began; how often
             something was set aside or taken back, and what packs take

What follows from other rows is kept by triggers, whichever process, of
whichever part, writes them: so that nothing has to be looked for in all of a
table.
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
    connection: sqlite3.Connection, path: Path, made_anew: Callable[[], None]
) -> None:
    """Create the tables of a new index, within the caller's transaction.

    Does nothing if the index already has the current version.

    :param made_anew: called before the tables are created; raises if the
        store must not start with an empty index
    :raises StoreUnusable: the index has another format version
    """
    (version,) = connection.execute('PRAGMA user_version').fetchone()
    if version == VERSION:
        return
    if version != 0:
        raise errors.StoreUnusable(
            f'{path} has index version {version}; this release reads {VERSION}'
        )
    made_anew()
    for statement in _TABLES.split(';'):
        connection.execute(statement)
    for trigger, does in _TRIGGERS.items():
        connection.execute(
            f'CREATE TRIGGER {trigger} BEGIN {"; ".join(does)}; END'
        )
    connection.execute(f'PRAGMA user_version={VERSION}')
