# SPDX-License-Identifier: Apache-2.0
"""The files of a bundle (``doc/source/formats.rst``).

They come on a medium that went through many hands. So what is read here is
bounded, and held against the names of chunks, or against what a site signed.
"""

from __future__ import annotations

import dataclasses
import os
import re
import stat
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import blake3

from glance_geo.core import errors, units
from glance_geo.core.images.manifest import NAME_BYTES, name_of
from glance_geo.core.records import fields, validation
from glance_geo.core.records.record import Context
from glance_geo.disk import free_space, ownership
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc import framing

BUNDLE, RECORDS = 'bundle.geo', 'records.geo'
TABLES, CHUNKS = 'tables', 'chunks'
"""Kinds of files with chunks: parts of manifests, and what these list."""
CHUNKS_MAXIMUM = 2048
"""Chunks in a file: 64 MiB of an image, about. So much is written again after
a medium was full."""

_FORMAT = 'glance_geo bundle 1'
_PURPOSE = b'bundle\0'
_BUNDLE_MAXIMUM = 16 * 1024 * 1024
_PIECE = 256 * 1024
_FILE = re.compile(rf'(?P<kind>{TABLES}|{CHUNKS})-[0-9a-f]{{32}}\.geo')


@dataclasses.dataclass(frozen=True)
class Carried:
    """An image whose bits a bundle has, as far as its site lacked them.

    :ivar stored: bytes that all of it takes in a chunk store
    """

    image: str
    manifest: bytes
    stored: int


@dataclasses.dataclass(frozen=True)
class Bundle:
    """What a site signs of a bundle.

    :ivar site: for which it is
    :ivar made: when it was begun, in microseconds since 1970
    :ivar base: what that site is taken to have: records with newer writes are
        in the bundle
    :ivar vector: up to where all writes are in them
    :ivar records: BLAKE3 of their file; b'': there is none
    :ivar files: names of files with chunks -> their sizes; first those with
        parts of manifests
    """

    site: str
    made: int
    base: Context
    vector: Context
    records: bytes
    images: Sequence[Carried]
    files: Mapping[str, int]

    def of(self, kind: str) -> list[str]:
        """Return the names of the files of a kind."""
        return [name for name in self.files if kind_of(name) == kind]


def kind_of(name: str) -> str | None:
    """Return the kind of a file with chunks; None: it is none."""
    match = _FILE.fullmatch(name)
    return None if match is None else match['kind']


# -- any file -----------------------------------------------------------------
def put(path: Path, pieces: Iterable[bytes]) -> None:
    """Write a file that has its name only when it is whole, and durable but
    for the name.

    :raises DiskFull: its disk has no room left
    """
    part = path.with_name(f'{path.name}.part')
    part.unlink(missing_ok=True)
    try:
        # A new one: behind a name that is there could be any file.
        with open(
            part, 'xb', opener=ownership.opener_with_mode(0o600)
        ) as file:
            free_space.write(pieces, file, str(path.parent))
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
    except BaseException:
        part.unlink(missing_ok=True)
        raise


def opened(path: Path) -> IO[bytes]:
    """Open a file of a bundle.

    :raises BundleInvalid: it is not there, or no file
    """
    try:
        # Not a link to another file, nor a pipe that never gives anything.
        file = open(path, 'rb', opener=_not_linked)
    except OSError as error:
        advice = (
            ownership.permission_hint(path, os.R_OK)
            if isinstance(error, PermissionError)
            else ''
        )
        raise errors.BundleInvalid(
            f'{path}: {error.strerror}{advice}'
        ) from error
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise errors.BundleInvalid(f'{path} is no file')
    return file


def _not_linked(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _read(file: IO[bytes], most: int) -> bytes:
    try:
        return file.read(most)
    except OSError as error:  # media wear out
        raise errors.BundleInvalid(f'{file.name}: {error.strerror}') from error


def pieces(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the rest of a file.

    :raises BundleInvalid: it can't be read
    """
    return iter(lambda: _read(file, _PIECE), b'')


# -- what the site signs ------------------------------------------------------
def sign(folder: Path, bundle: Bundle, signer: Signer) -> None:
    """Make a bundle whole: without this file there is none.

    :raises ConfigurationInvalid: as ``signed``
    """
    put(folder / BUNDLE, [signed(bundle, signer)])


def signed(bundle: Bundle, signer: Signer) -> bytes:
    """Return what a site signs of a bundle, with its signature.

    :raises ConfigurationInvalid: the site can't sign, or there is too much
    """
    body = framing.pack(
        {
            'format': _FORMAT,
            'site': bundle.site,
            'made': bundle.made,
            'base': bundle.base,
            'vector': bundle.vector,
            'records': bundle.records,
            'images': [each.image for each in bundle.images],
            'manifests': b''.join(each.manifest for each in bundle.images),
            'stored': [each.stored for each in bundle.images],
            'files': dict(bundle.files),
        }
    )
    signature = signer.sign(_PURPOSE + body)
    if signature is None:
        raise errors.ConfigurationInvalid(
            '[glance_geo] key_file is of another kind than "glance-geo site '
            'init" makes: nothing can be signed with it'
        )
    data = framing.pack([body, *signature])
    if len(data) > _BUNDLE_MAXIMUM:
        raise errors.ConfigurationInvalid(
            f'{len(bundle.images)} images are too many for one bundle'
        )
    return data


def read(folder: Path, signer: Signer) -> tuple[Bundle, Certificate]:
    """Return the bundle in a folder, and the certificate of who signed it.

    :param signer: of this site: it knows whom to trust
    :raises BundleInvalid: there is none that is whole
    :raises PeerRefused: no site signed it that an authority here knows
    """
    try:
        file = opened(folder / BUNDLE)
    except errors.BundleInvalid as error:
        if isinstance(error.__cause__, PermissionError):
            raise  # there is one, perhaps
        raise errors.BundleInvalid(
            f'{folder} has no bundle that was finished ({error}): repeat '
            f'"glance-geo bundle create" where it was made'
        ) from error
    with file:
        data = _read(file, _BUNDLE_MAXIMUM + 1)
    try:
        found = framing.unpack(data, _BUNDLE_MAXIMUM)
        body, certificate, signature = found
        if not all(isinstance(each, bytes) for each in found):
            raise ValueError('it is none')
        # Nothing of it is looked at before.
        its = signer.who(_PURPOSE + body, Signed(certificate, signature))
        return _bundle(framing.unpack(body, _BUNDLE_MAXIMUM)), its
    except (
        AttributeError,
        KeyError,
        TypeError,
        ValueError,
        errors.PeerMisbehaved,
    ) as error:
        raise errors.BundleInvalid(
            f'{folder / BUNDLE} is damaged, or of another release: {error}'
        ) from error


def _bundle(found: Mapping[str, Any]) -> Bundle:
    if found['format'] != _FORMAT:
        raise ValueError('another release made it')
    images, manifests, stored = (
        found[name] for name in ('images', 'manifests', 'stored')
    )
    if not (
        fields.is_name(found['site'])
        and fields.is_count(found['made'])
        and isinstance(found['records'], bytes)
        and isinstance(manifests, bytes)
        and len(images) == len(stored)
        and len(images) * NAME_BYTES == len(manifests)
        and all(
            isinstance(each, str) and validation.is_key(f'image/{each}')
            for each in images
        )
        and all(map(fields.is_count, (*stored, *found['files'].values())))
    ):
        raise ValueError('it says what no site would')
    units.moment(found['made'])  # it is shown, once all was taken
    for name in found['files']:
        if kind_of(name) is None:  # it becomes a path
            raise ValueError(f'there is no file {name!r:.99} in a bundle')
    return Bundle(
        found['site'],
        found['made'],
        validation.parse_vector(found['base']),
        validation.parse_vector(found['vector']),
        found['records'],
        [
            Carried(
                image,
                manifests[place * NAME_BYTES : (place + 1) * NAME_BYTES],
                stored[place],
            )
            for place, image in enumerate(images)
        ],
        found['files'],
    )


# -- records ------------------------------------------------------------------
def write_records(folder: Path, encoded: Iterable[bytes]) -> bytes:
    """Write records; return the BLAKE3 of their file."""
    hasher = blake3.blake3()

    def hashed() -> Iterator[bytes]:
        for piece in framing.frames(encoded, b''):
            hasher.update(piece)
            yield piece

    put(folder / RECORDS, hashed())
    return hasher.digest()


def read_records(folder: Path, digest: bytes) -> IO[bytes]:
    """Return a copy of the records, which are as they were signed: a medium
    may give something else when it is read again.

    :raises BundleInvalid: they are others
    :raises DiskFull: the folder for temporary files has no room
    """
    hasher = blake3.blake3()
    copy = tempfile.TemporaryFile()
    with opened(folder / RECORDS) as file:

        def hashed() -> Iterator[bytes]:
            for piece in pieces(file):
                hasher.update(piece)
                yield piece

        free_space.write(hashed(), copy, 'the records are copied to $TMPDIR')
    if hasher.digest() != digest:
        raise errors.BundleInvalid(
            f'{folder / RECORDS} is not as it was signed: copy the bundle '
            f'again'
        )
    return copy


def records(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the encoded records of a file, from its beginning.

    :raises Unreachable, PeerMisbehaved: it is cut short, or damaged
    """
    file.seek(0)
    yield from framing.FrameReader(pieces(file), framing.RECORD_MAXIMUM)


# -- chunks -------------------------------------------------------------------
def write_chunks(
    folder: Path, kind: str, names: Sequence[bytes], data: Iterable[bytes]
) -> tuple[str, int]:
    """Write some chunks to a file; return its name and size.

    :param data: of each; b'' for one that is damaged here
    """
    head = b''.join(names)
    name = f'{kind}-{blake3.blake3(head).hexdigest()[:32]}.geo'

    def frames() -> Iterator[bytes]:
        yield head
        yield from data

    put(folder / name, framing.frames(frames(), b''))
    return name, (folder / name).stat().st_size


class ChunkFile:
    """A file with chunks.

    :ivar names: of those that it has
    :raises BundleInvalid: it has none
    """

    def __init__(self, path: Path):
        self._path = path
        self._file = opened(path)
        self._frames = framing.FrameReader(
            pieces(self._file), framing.BLOB_MAXIMUM
        )
        self._frames.most = 1 + CHUNKS_MAXIMUM
        self._each = iter(self._frames)
        try:
            head = self._next()
            if len(head) % NAME_BYTES or not head:
                raise errors.BundleInvalid(f'{path} names no chunks')
        except BaseException:
            self._file.close()
            raise
        self.names = [
            head[at : at + NAME_BYTES]
            for at in range(0, len(head), NAME_BYTES)
        ]

    def __enter__(self) -> ChunkFile:
        return self

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def _next(self) -> bytes:
        try:
            return next(self._each)
        except (
            StopIteration,
            errors.Unreachable,
            errors.PeerMisbehaved,
        ) as error:
            raise errors.BundleInvalid(
                f'{self._path} is damaged: {error}'
            ) from error

    def chunks(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield (name, bytes) of each, verified; not of those that were
        damaged where the file was made. For once.

        :raises BundleInvalid: the rest can't be read
        """
        for name in self.names:
            data = self._next()
            if data and name_of(data) != name:
                raise errors.BundleInvalid(
                    f'{self._path} is damaged: wrong bytes for chunk '
                    f'{name.hex()}'
                )
            if data:
                yield name, data
