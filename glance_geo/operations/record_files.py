# SPDX-License-Identifier: Apache-2.0
"""Files of records: what ``metadata export`` writes.

One zstd stream of frames, as between agents (``doc/source/formats.rst``): a
map with the format's name, version and the number of records, then encoded
records; the last frame is empty and says that the file is whole.
"""

import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.disk import free_space, ownership
from glance_geo.replication.rpc import framing

_FORMAT = 'glance-geo-metadata'
_VERSION = 1
_PIECE = 256 * 1024


def write(
    path: str,
    records: Iterable[Record],
    count: int,
    lacks: Collection[str] = (),
) -> str:
    """Write records to a file; it has its name only when it is whole, and
    durable.

    :param lacks: keys of what can't be read of them, known when they have
        been; a file that is there is then not replaced
    :returns: the name that it has
    :raises ConfigurationInvalid: it can't be written
    :raises DiskFull: it would take room that the site needs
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
        # Nobody else may read the file: it holds all projects' images.
        with open(
            part, 'wb', opener=ownership.opener_with_mode(0o600)
        ) as file:
            free_space.write(framing.frames(frames(), b''), file, path)
            file.flush()
            os.fsync(file.fileno())
        if lacks and os.path.exists(path):
            path += '.incomplete'
        part.replace(path)
        sync_directory(part.absolute().parent)
        return path
    except errors.DiskFull:
        part.unlink(missing_ok=True)
        raise
    except OSError as error:
        part.unlink(missing_ok=True)
        raise errors.ConfigurationInvalid(
            f'{path}: {error.strerror}'
        ) from error


def read(path: str) -> tuple[int, Iterator[Record], dict[str, str]]:
    """Return the number of records in a file, the records, and those that
    can't be read: place -> why, filled while the records are read.

    :raises ConfigurationInvalid: it is no such file, or cut short, or
        damaged so that what follows can't be found
    """
    try:
        file = open(path, 'rb')
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'{path}: {error.strerror}'
        ) from error
    frames = iter(
        framing.FrameReader(
            iter(lambda: file.read(_PIECE), b''), framing.RECORD_MAXIMUM
        )
    )
    cut = errors.ConfigurationInvalid(
        f'{path} is cut short; what came before it is taken in'
    )
    try:
        head = framing.unpack(next(frames))
        if head['format'] != _FORMAT or not isinstance(head['records'], int):
            raise ValueError
        version = head['version']
    except errors.Unreachable as error:
        raise cut from error
    except (
        errors.GeoError,
        KeyError,
        TypeError,
        ValueError,
        StopIteration,
    ) as error:
        raise errors.ConfigurationInvalid(
            f'{path} is no file of "glance-geo metadata export"; databases '
            f'are read by "glance-geo metadata migrate --from URL"'
        ) from error
    if version != _VERSION:
        raise errors.ConfigurationInvalid(
            f'{path} has version {version!r} of the format, which another '
            f'release wrote; this one reads {_VERSION}'
        )
    unreadable: dict[str, str] = {}

    def found() -> Iterator[Record]:
        with file:
            try:
                for place, frame in enumerate(frames, 1):
                    try:
                        record = codec.decode(frame)
                    except (
                        errors.RecordCorrupt,
                        errors.RecordTooNew,
                    ) as error:
                        unreadable[f'record {place}'] = str(error)
                    else:
                        yield record
            except errors.Unreachable as error:
                raise cut from error
            except errors.PeerMisbehaved as error:
                raise errors.ConfigurationInvalid(
                    f'{path} is damaged: {error}; what came before is taken in'
                ) from error

    return head['records'], found(), unreadable
