# SPDX-License-Identifier: Apache-2.0
"""The manifest of a node's backup, which lists the backup's files and their
digests.

The manifest is written last. A directory without a valid manifest therefore
contains no usable backup, regardless of its other files.
"""

import dataclasses
import json
import re
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any

import blake3

from glance_geo.core import errors
from glance_geo.core.records import validation
from glance_geo.core.records.observed_time import START_US
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_order, incarnation_site

MANIFEST = 'backup.json'
FORMAT = 'glance_geo backup 1'
DEFAULT_RETENTION_DAYS = 30
DAY_SECONDS = 86_400

_DIGEST = 'digest'
_METADATA = re.compile(r'metadata-[0-9a-f]{32}\.geo')
_PACK = re.compile(r'(?P<file>[0-9a-f]{32})-(?P<size>[0-9]{1,15})\.pack')


@dataclasses.dataclass(frozen=True, order=True)
class BackupFile:
    """A file in a backup.

    :ivar size: in bytes
    :ivar digest: BLAKE3 hash of the content, in hexadecimal
    """

    name: str
    size: int
    digest: str


@dataclasses.dataclass(frozen=True)
class DeletedImages:
    """The deleted images that a backup still keeps.

    :ivar file: the file with their last live records
    :ivar since: image ID -> start of its retention, in seconds since 1970: the
        time of this backup, less the observed time for which it has been kept
    :ivar packs: the pack files that only these images need
    """

    file: BackupFile
    since: Mapping[str, int]
    packs: Sequence[BackupFile] = ()


@dataclasses.dataclass(frozen=True)
class Backup:
    """Describes a backup of one node's metadata and image data.

    :ivar node: the node's cluster-wide name
    :ivar made: start time of the backup, in ISO 8601 format
    :ivar metadata: the file with the site's records, or None if metadata is
        not included
    :ivar records: number of records in that file
    :ivar vector: version vector of the writes that the records contain
    :ivar packs: the chunk store's pack files, or None if image data is not
        included
    :ivar store: identifier of the chunk store, which changes if the store is
        lost; '' if image data is not included
    :ivar retention_days: how long deleted images are kept
    :ivar covered: IDs of the images whose data was complete and intact
    :ivar observed_us: the site's count of observed time
    """

    site: str
    node: str
    made: str
    metadata: BackupFile | None
    records: int
    vector: Context
    packs: Sequence[BackupFile] | None
    store: str = ''
    retention_days: int = DEFAULT_RETENTION_DAYS
    deleted: DeletedImages | None = None
    covered: Sequence[str] = ()
    observed_us: int = START_US

    @property
    def made_at(self) -> int:
        """``made`` in seconds since 1970."""
        return int(datetime.fromisoformat(self.made).timestamp())

    @property
    def deleted_since(self) -> Mapping[str, int]:
        """``DeletedImages.since``; empty if no deleted image is kept."""
        return self.deleted.since if self.deleted else {}

    @property
    def all_packs(self) -> list[BackupFile]:
        """The pack files, including those that only deleted images need."""
        return [
            *(self.packs or ()),
            *(self.deleted.packs if self.deleted else ()),
        ]

    @property
    def pack_bytes(self) -> int:
        """The total size of the backup's pack files, in bytes."""
        return sum(pack.size for pack in self.packs or ())


def select_retained(
    deleted: Collection[str], previous: Backup, backup: Backup
) -> dict[str, int]:
    """Return the deleted images to keep, with the start of their retention.

    An image ages by the observed time between the two backups. The count
    starts again after a restore, so the difference can be negative.
    """
    elapsed = max(0, backup.observed_us - previous.observed_us) // 1_000_000
    ages = {
        image: max(0, previous.made_at - since) + elapsed
        for image, since in previous.deleted_since.items()
    }
    return {
        image: backup.made_at - ages.get(image, 0)
        for image in sorted(deleted)
        if ages.get(image, 0) < backup.retention_days * DAY_SECONDS
    }


def pack_name(file: str, size: int) -> str:
    """Return the name under which the first ``size`` bytes of a pack file are
    stored in a backup.

    Pack files are append-only, so equal names imply equal contents.
    """
    return f'{file}-{size}.pack'


def original_pack_name(name: str) -> str:
    """Return the chunk store's name for a pack file, given its name in a
    backup.
    """
    match = _PACK.fullmatch(name)
    assert match is not None, name
    return match['file']


def is_pack(name: str) -> bool:
    """Return True if a file name is that of a pack in a backup."""
    return _PACK.fullmatch(name) is not None


def has_lost_metadata(before: Backup, vector: Context) -> bool:
    """Return True if a site has lost metadata writes since a backup.

    That is the case if the backup contains writes that the site made itself
    and no longer has.

    :param before: the earlier backup
    :param vector: the site's current version vector
    """
    incarnations = [
        name
        for name in before.vector
        if incarnation_site(name) == before.site and incarnation_order(name)
    ]
    last = max(
        incarnations, key=lambda name: incarnation_order(name) or 0, default=''
    )
    return before.vector.get(last, 0) > Vector(vector).get(last, 0)


def has_lost_packs(
    before: Backup, packs: Collection[BackupFile], store: str
) -> bool:
    """Return True if the chunk store has been replaced since an earlier
    backup.

    Rebuilding the index changes the store's identifier but keeps its pack
    files, and does not count as a replacement.

    :param packs: the store's current pack files
    :param store: the store's current identifier
    """
    files = {original_pack_name(pack.name) for pack in before.packs or ()}
    return (
        bool(files)
        and before.store != store
        and files.isdisjoint(original_pack_name(pack.name) for pack in packs)
    )


def stale_files(names: Collection[str], backup: Backup) -> list[str]:
    """Return the file names that are left over from earlier or interrupted
    backups.

    :param names: names of the files in the backup's directories
    :param backup: the current backup, whose files are excluded
    """
    used = {pack.name for pack in backup.all_packs}
    if backup.deleted is not None:
        used.add(backup.deleted.file.name)
    if backup.metadata is not None:
        used.add(backup.metadata.name)
    return sorted(
        name
        for name in names
        if name not in used
        and (
            _METADATA.fullmatch(re.sub(r'\.part$', '', name))
            or _PACK.fullmatch(re.sub(r'\.new$', '', name))
        )
    )


# -- manifest encoding ----------------------------------------------------
def encode(backup: Backup) -> bytes:
    """Encode the description of a backup as JSON.

    The JSON includes a digest of its own content, to detect corruption.
    """
    body = {'format': FORMAT, **dataclasses.asdict(backup)}
    return json.dumps({**body, _DIGEST: _digest(body)}, indent=1).encode()


def decode(data: bytes) -> Backup:
    """Parse and verify the JSON file that describes a backup.

    :raises BackupInvalid: the file is malformed or corrupt, or has an
        unsupported format version
    """
    try:
        body = json.loads(data)
        digest = body.pop(_DIGEST)
        if digest != _digest(body):
            raise ValueError(
                "the manifest's digest does not match its content"
            )
        if body.pop('format') != FORMAT:
            raise ValueError("the manifest's format version is not supported")
        return _parse_backup(body)
    except (
        AttributeError,
        KeyError,
        RecursionError,
        TypeError,
        ValueError,
        errors.PeerMisbehaved,
    ) as error:
        raise errors.BackupInvalid(
            f'the backup manifest {MANIFEST} is corrupt or cannot be read by '
            f'this release: {error}'
        ) from error


def _digest(body: Mapping[str, Any]) -> str:
    text = json.dumps(body, sort_keys=True, separators=(',', ':'))
    return blake3.blake3(text.encode()).hexdigest()


def _parse_backup(body: dict[str, Any]) -> Backup:
    metadata, packs = body.pop('metadata'), body.pop('packs')
    return Backup(
        metadata=None
        if metadata is None
        else _parse_file(metadata, _METADATA),
        packs=(
            None
            if packs is None
            else tuple(_parse_file(p, _PACK) for p in packs)
        ),
        vector=validation.parse_vector(body.pop('vector')),
        deleted=_parse_deleted(body.pop('deleted')),
        covered=tuple(body.pop('covered')),
        retention_days=int(body.pop('retention_days')),
        **body,
    )


def _parse_deleted(fields: Mapping[str, Any] | None) -> DeletedImages | None:
    if fields is None:
        return None
    return DeletedImages(
        _parse_file(fields['file'], _METADATA),
        {image: int(since) for image, since in fields['since'].items()},
        tuple(_parse_file(pack, _PACK) for pack in fields['packs']),
    )


def _parse_file(
    fields: Mapping[str, Any], name_pattern: re.Pattern[str]
) -> BackupFile:
    # The name is used as a path, so it must be validated.
    if not name_pattern.fullmatch(fields['name']):
        raise ValueError(
            f'{fields["name"]!r} is not a valid name for a backup file'
        )
    return BackupFile(
        fields['name'], int(fields['size']), str(fields['digest'])
    )
