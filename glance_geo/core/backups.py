# SPDX-License-Identifier: Apache-2.0
"""What a backup consists of, as its manifest says.

The manifest is the file that is written last: without one that is whole there
is no backup, whatever else is in the folder.
"""

import dataclasses
import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import blake3

from glance_geo.core import errors
from glance_geo.core.records import validation
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_order, incarnation_site

MANIFEST = 'backup.json'
FORMAT = 'glance_geo backup 1'

_DIGEST = 'digest'
_METADATA = re.compile(r'metadata-[0-9a-f]{32}\.geo')
_PACK = re.compile(r'(?P<file>[0-9a-f]{32})-(?P<size>[0-9]{1,15})\.pack')


@dataclasses.dataclass(frozen=True, order=True)
class BackupFile:
    """A file of a backup.

    :ivar digest: BLAKE3 of its bytes, in hex
    """

    name: str
    size: int
    digest: str


@dataclasses.dataclass(frozen=True)
class Backup:
    """A backup of a node.

    :ivar node: its name among all sites' nodes
    :ivar made: when it was begun, in ISO 8601
    :ivar metadata: the file of the site's records; None: they are not in it
    :ivar records: how many there are
    :ivar vector: up to where all writes are in these records
    :ivar packs: of the chunk store; None: they are not in it
    :ivar store: names the chunk store as long as it is not lost; '' without
        packs
    """

    site: str
    node: str
    made: str
    metadata: BackupFile | None
    records: int
    vector: Context
    packs: Sequence[BackupFile] | None
    store: str = ''

    @property
    def pack_bytes(self) -> int:
        """What its packs take."""
        return sum(each.size for each in self.packs or ())


def pack_name(file: str, size: int) -> str:
    """Return how the first bytes of a pack are called in a backup.

    Packs only grow, so that equal names have equal contents.
    """
    return f'{file}-{size}.pack'


def pack_of(name: str) -> str:
    """Return the name that a saved pack has in the chunk store."""
    match = _PACK.fullmatch(name)
    assert match is not None, name
    return match['file']


def is_pack(name: str) -> bool:
    """Return True if a file name is that of a pack in a backup."""
    return _PACK.fullmatch(name) is not None


def has_lost_metadata(before: Backup, vector: Context) -> bool:
    """Say whether a site lacks writes of its own that an earlier backup has.

    :param vector: up to where all writes are at the site now
    """
    own = [
        name
        for name in before.vector
        if incarnation_site(name) == before.site and incarnation_order(name)
    ]
    last = max(own, key=lambda name: incarnation_order(name) or 0, default='')
    return before.vector.get(last, 0) > Vector(vector).get(last, 0)


def has_lost_packs(
    before: Backup, packs: Collection[BackupFile], store: str
) -> bool:
    """Say whether a chunk store is another one than an earlier backup's.

    An index that was made anew has another name, and the same packs.
    """
    files = {pack_of(each.name) for each in before.packs or ()}
    return (
        bool(files)
        and before.store != store
        and files.isdisjoint(pack_of(each.name) for each in packs)
    )


def stale(found: Collection[str], backup: Backup) -> list[str]:
    """Return those of the names in a backup's folders that are files of
    earlier backups, or of one that was cut off."""
    used = {each.name for each in backup.packs or ()}
    if backup.metadata is not None:
        used.add(backup.metadata.name)
    return sorted(
        name
        for name in found
        if name not in used
        and (
            _METADATA.fullmatch(re.sub(r'\.part$', '', name))
            or _PACK.fullmatch(re.sub(r'\.new$', '', name))
        )
    )


# -- the manifest ---------------------------------------------------------
def encode(backup: Backup) -> bytes:
    """Return a backup's manifest: JSON, with a digest of its own."""
    body = {'format': FORMAT, **dataclasses.asdict(backup)}
    return json.dumps({**body, _DIGEST: _digest(body)}, indent=1).encode()


def decode(data: bytes) -> Backup:
    """Return the backup that a manifest describes.

    :raises BackupInvalid: it is none, damaged, or of another release
    """
    try:
        body = json.loads(data)
        found = body.pop(_DIGEST)
        if found != _digest(body):
            raise ValueError('its digest is wrong')
        if body.pop('format') != FORMAT:
            raise ValueError('another release made it')
        return _backup(body)
    except (
        AttributeError,
        KeyError,
        RecursionError,
        TypeError,
        ValueError,
        errors.PeerMisbehaved,
    ) as error:
        raise errors.BackupInvalid(
            f'{MANIFEST} is damaged, or no manifest that this release reads: '
            f'{error}'
        ) from error


def _digest(body: Mapping[str, Any]) -> str:
    text = json.dumps(body, sort_keys=True, separators=(',', ':'))
    return blake3.blake3(text.encode()).hexdigest()


def _backup(body: dict[str, Any]) -> Backup:
    metadata, packs = body.pop('metadata'), body.pop('packs')
    return Backup(
        metadata=None if metadata is None else _file(metadata, _METADATA),
        packs=(
            None if packs is None else tuple(_file(p, _PACK) for p in packs)
        ),
        vector=validation.vector(body.pop('vector')),
        **body,
    )


def _file(found: Mapping[str, Any], names: re.Pattern[str]) -> BackupFile:
    # A name becomes a path.
    if not names.fullmatch(found['name']):
        raise ValueError(f'there is no file {found["name"]!r} in a backup')
    return BackupFile(found['name'], int(found['size']), str(found['digest']))
