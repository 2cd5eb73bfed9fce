# SPDX-License-Identifier: Apache-2.0
"""Reads and writes the metadata files of backups and of ``site bootstrap``.

The file is one zstd stream of frames, as used between agents (see
``doc/source/formats.rst``). The first frame has the format's name, its version
and the number of records. The encoded records follow, and an empty frame marks
the file as complete.
"""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.disk import free_space, ownership
from glance_geo.replication.rpc import framing

_FORMAT = 'glance-geo-metadata'
_VERSION = 1
_BLOCK_BYTES = 256 * 1024


def write(path: str, records: Iterable[Record], count: int) -> None:
    """Write records to a metadata file, atomically and durably.

    :param count: number of records, for the file's header
    :raises ConfigurationInvalid: the file cannot be written
    :raises DiskFull: the file would use disk space that the site needs
    """

    def frames() -> Iterator[bytes]:
        yield framing.pack(
            {'format': _FORMAT, 'version': _VERSION, 'records': count}
        )
        for record in records:
            yield codec.encode(record)

    from glance_geo.store.chunks.directory import sync_directory

    part = Path(f'{path}.part')
    try:
        # Only the owner may read the file: it lists the images of all
        # projects.
        with open(
            part, 'wb', opener=ownership.opener_with_mode(0o600)
        ) as file:
            free_space.write(framing.frames(frames(), b''), file, path)
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
        sync_directory(part.absolute().parent)
    except (errors.DiskFull, errors.BackendUnavailable):
        part.unlink(missing_ok=True)
        raise
    except OSError as error:
        part.unlink(missing_ok=True)
        raise errors.ConfigurationInvalid(
            f'{path}: {error.strerror}'
        ) from error


def read(path: str) -> tuple[int, Iterator[Record], dict[str, str]]:
    """Open a metadata file for reading.

    :returns: the number of records, an iterator over them, and a dictionary of
        position -> error for unreadable records, which is filled during
        iteration
    :raises ConfigurationInvalid: the file has another format, is truncated, or
        is too damaged to continue; may also be raised during iteration
    """
    try:
        file = open(path, 'rb')
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'{path}: {error.strerror}'
        ) from error
    frames = iter(
        framing.FrameReader(
            iter(lambda: file.read(_BLOCK_BYTES), b''), framing.RECORD_MAXIMUM
        )
    )
    truncated = errors.ConfigurationInvalid(
        f'{path} is truncated; only the records before that point were read'
    )
    try:
        head = framing.unpack(next(frames))
        if head['format'] != _FORMAT or not isinstance(head['records'], int):
            raise ValueError
        version = head['version']
    except errors.Unreachable as error:
        raise truncated from error
    except (
        errors.GeoError,
        KeyError,
        TypeError,
        ValueError,
        StopIteration,
    ) as error:
        raise errors.ConfigurationInvalid(
            f'{path} is not a metadata file of a backup or of "glance-geo '
            'site bootstrap"; to read a database, use "glance-geo metadata '
            'migrate --from URL"'
        ) from error
    if version != _VERSION:
        raise errors.ConfigurationInvalid(
            f'{path} has format version {version!r}, but this release reads '
            f'only version {_VERSION}: use the release that wrote the file'
        )
    unreadable: dict[str, str] = {}

    def iter_records() -> Iterator[Record]:
        with file:
            try:
                for position, frame in enumerate(frames, 1):
                    try:
                        record = codec.decode(frame)
                    except (
                        errors.RecordCorrupt,
                        errors.RecordTooNew,
                    ) as error:
                        unreadable[f'record {position}'] = str(error)
                    else:
                        yield record
            except errors.Unreachable as error:
                raise truncated from error
            except errors.PeerMisbehaved as error:
                raise errors.ConfigurationInvalid(
                    f'{path} is damaged: {error}; only the records before '
                    'the damage were read'
                ) from error

    return head['records'], iter_records(), unreadable
