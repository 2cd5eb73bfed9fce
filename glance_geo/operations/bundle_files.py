# SPDX-License-Identifier: Apache-2.0
"""Reads and writes the files of a bundle (see ``doc/source/formats.rst``).

A bundle travels on removable media and is untrusted input. Every read is
therefore limited in size, and verified against chunk hashes or the signature
of the site that created the bundle.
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
"""The kinds of chunk files: manifest segments, and the chunks that they list.
"""
CHUNKS_MAXIMUM = 2048
"""Maximum number of chunks in a file, about 64 MiB of image data.

At most this much is written again after the medium was full.
"""

_FORMAT = 'glance_geo bundle 1'
_PURPOSE = b'bundle\0'
_BUNDLE_MAXIMUM = 16 * 1024 * 1024
_BLOCK_BYTES = 256 * 1024
_FILE = re.compile(rf'(?P<kind>{TABLES}|{CHUNKS})-[0-9a-f]{{32}}\.geo')


@dataclasses.dataclass(frozen=True)
class BundleImage:
    """The entry for one image in an offline replication bundle.

    The bundle contains only those chunks that the destination site was
    missing.

    :ivar image: image ID
    :ivar manifest: ID of the image's manifest (its chunk list)
    :ivar stored: bytes that the complete image occupies in a chunk store
    """

    image: str
    manifest: bytes
    stored: int


@dataclasses.dataclass(frozen=True)
class Bundle:
    """The signed table of contents of an offline replication bundle.

    :ivar site: name of the destination site
    :ivar made: start of the bundle's creation, in microseconds since 1970
    :ivar base: version vector that the destination is assumed to have; the
        bundle contains the records with newer writes
    :ivar vector: version vector up to which the bundle's records are complete
    :ivar records: BLAKE3 hash of the records file; b'' if there is none
    :ivar files: chunk file name -> size in bytes; manifest files come first
    """

    site: str
    made: int
    base: Context
    vector: Context
    records: bytes
    images: Sequence[BundleImage]
    files: Mapping[str, int]

    def files_of_kind(self, kind: str) -> list[str]:
        """Return the names of the bundle's files that hold one kind of chunk.

        :param kind: ``TABLES`` for pieces of image manifests, ``CHUNKS`` for
            image data
        """
        return [name for name in self.files if kind_of(name) == kind]


def kind_of(name: str) -> str | None:
    """Return the kind of a bundle's file, given the file's name.

    :returns: ``TABLES`` for pieces of image manifests, ``CHUNKS`` for image
        data, or None for any other file
    """
    match = _FILE.fullmatch(name)
    return None if match is None else match['kind']


# -- file access --------------------------------------------------------------
def write_atomically(path: Path, pieces: Iterable[bytes]) -> None:
    """Write a file atomically, through a temporary file that is synced and
    renamed.

    The caller must sync the directory to make the new name durable.

    :raises DiskFull: the disk is full
    """
    part = path.with_name(f'{path.name}.part')
    part.unlink(missing_ok=True)
    try:
        # Create it exclusively: an existing name could be a link to any file.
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


def open_file(path: Path) -> IO[bytes]:
    """Safely open a file of an offline transfer bundle for reading.

    A bundle is a directory on an untrusted removable medium, so symbolic links
    and special files are rejected.

    :raises BundleInvalid: the file is missing, unreadable or not a regular
        file
    """
    try:
        # Reject symbolic links, and do not block on a named pipe.
        file = open(path, 'rb', opener=_open_nofollow)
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
        raise errors.BundleInvalid(f'{path} is not a regular file')
    return file


def _open_nofollow(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _read(file: IO[bytes], max_bytes: int) -> bytes:
    try:
        return file.read(max_bytes)
    except OSError as error:  # removable media can fail
        raise errors.BundleInvalid(f'{file.name}: {error.strerror}') from error


def read_blocks(file: IO[bytes]) -> Iterator[bytes]:
    """Return an iterator over the rest of a file, in blocks of up to 256 KiB.

    :raises BundleInvalid: during iteration, if the file cannot be read
    """
    return iter(lambda: _read(file, _BLOCK_BYTES), b'')


# -- signed table of contents -------------------------------------------------
def sign(directory: Path, bundle: Bundle, signer: Signer) -> None:
    """Complete an offline transfer bundle by writing its signed contents.

    A bundle is a directory that carries data to another site on removable
    media. It is valid only after this function has written its signed table of
    contents.

    :param bundle: the table of contents
    :param signer: signs with this site's key
    :raises ConfigurationInvalid: the site's key cannot sign, or the bundle
        lists too many images
    """
    write_atomically(directory / BUNDLE, [encode_signed(bundle, signer)])


def encode_signed(bundle: Bundle, signer: Signer) -> bytes:
    """Serialize and sign an offline transfer bundle's table of contents.

    A bundle is a directory that carries data to another site on removable
    media.

    :param bundle: the table of contents
    :param signer: signs with this site's key
    :raises ConfigurationInvalid: the site's key cannot sign, or the bundle
        lists too many images
    """
    body = framing.pack(
        {
            'format': _FORMAT,
            'site': bundle.site,
            'made': bundle.made,
            'base': bundle.base,
            'vector': bundle.vector,
            'records': bundle.records,
            'images': [entry.image for entry in bundle.images],
            'manifests': b''.join(entry.manifest for entry in bundle.images),
            'stored': [entry.stored for entry in bundle.images],
            'files': dict(bundle.files),
        }
    )
    signature = signer.sign(_PURPOSE + body)
    if signature is None:
        raise errors.ConfigurationInvalid(
            'cannot sign the bundle: [glance_geo] key_file has an '
            'unsupported key type; use a key created by "glance-geo site '
            'init"'
        )
    data = framing.pack([body, *signature])
    if len(data) > _BUNDLE_MAXIMUM:
        raise errors.ConfigurationInvalid(
            f'cannot create the bundle: {len(bundle.images)} images are too '
            'many for one bundle, whose table of contents is limited to '
            f'{units.size(_BUNDLE_MAXIMUM)}; select fewer images'
        )
    return data


def read(directory: Path, signer: Signer) -> tuple[Bundle, Certificate]:
    """Read and verify an offline transfer bundle's table of contents.

    :param directory: the bundle, which another site wrote to a removable
        medium
    :param signer: verifies the signature against the CAs that this site trusts
    :returns: the table of contents, and the certificate of the site that
        signed it
    :raises BundleInvalid: the bundle is missing, incomplete or damaged
    :raises PeerRefused: the signature is not from a site with a trusted
        certificate
    """
    try:
        file = open_file(directory / BUNDLE)
    except errors.BundleInvalid as error:
        if isinstance(error.__cause__, PermissionError):
            raise  # the bundle may exist, but is not readable
        raise errors.BundleInvalid(
            f'{directory} contains no completed bundle ({error}): run '
            '"glance-geo bundle create" again at the source site'
        ) from error
    with file:
        data = _read(file, _BUNDLE_MAXIMUM + 1)
    try:
        envelope = framing.unpack(data, _BUNDLE_MAXIMUM)
        body, certificate, signature = envelope
        if not all(isinstance(part, bytes) for part in envelope):
            raise ValueError('the file is not a signed bundle')
        # Verify the signature before parsing the body.
        signer_certificate = signer.verify(
            _PURPOSE + body, Signed(certificate, signature)
        )
        return _parse_bundle(
            framing.unpack(body, _BUNDLE_MAXIMUM)
        ), signer_certificate
    except (
        AttributeError,
        KeyError,
        TypeError,
        ValueError,
        errors.PeerMisbehaved,
    ) as error:
        raise errors.BundleInvalid(
            f'{directory / BUNDLE} is damaged or was created by another '
            f'release: {error}'
        ) from error


def _parse_bundle(document: Mapping[str, Any]) -> Bundle:
    if document['format'] != _FORMAT:
        raise ValueError(
            'unsupported bundle format: this release reads only format '
            f'{_FORMAT}'
        )
    images, manifests, stored = (
        document[name] for name in ('images', 'manifests', 'stored')
    )
    if not (
        fields.is_name(document['site'])
        and fields.is_count(document['made'])
        and isinstance(document['records'], bytes)
        and isinstance(manifests, bytes)
        and len(images) == len(stored)
        and len(images) * NAME_BYTES == len(manifests)
        and all(
            isinstance(image_id, str)
            and validation.is_key(f'image/{image_id}')
            for image_id in images
        )
        and all(map(fields.is_count, (*stored, *document['files'].values())))
    ):
        raise ValueError("the bundle's table of contents has invalid fields")
    # fail now, not when it is displayed after the import
    units.moment(document['made'])
    for name in document['files']:
        if kind_of(name) is None:  # the name is used as a path
            raise ValueError(f'invalid file name {name!r:.99} in the bundle')
    return Bundle(
        document['site'],
        document['made'],
        validation.parse_vector(document['base']),
        validation.parse_vector(document['vector']),
        document['records'],
        [
            BundleImage(
                image,
                manifests[index * NAME_BYTES : (index + 1) * NAME_BYTES],
                stored[index],
            )
            for index, image in enumerate(images)
        ],
        document['files'],
    )


# -- records ------------------------------------------------------------------
def write_records(directory: Path, encoded: Iterable[bytes]) -> bytes:
    """Write the metadata file of an offline transfer bundle.

    :param encoded: the serialized metadata records
    :returns: the file's BLAKE3 hash
    """
    hasher = blake3.blake3()

    def hashed() -> Iterator[bytes]:
        for piece in framing.frames(encoded, b''):
            hasher.update(piece)
            yield piece

    write_atomically(directory / RECORDS, hashed())
    return hasher.digest()


def read_records(directory: Path, digest: bytes) -> IO[bytes]:
    """Return a verified copy of an offline transfer bundle's metadata.

    The bundle's file of metadata records is copied to a temporary file,
    because an untrusted medium could return different data on a second read.

    :param directory: the bundle, which another site wrote to a removable
        medium
    :param digest: expected BLAKE3 hash, from the bundle's signed table of
        contents
    :raises BundleInvalid: the file is unreadable or does not match the hash
    :raises DiskFull: the directory for temporary files is full
    """
    hasher = blake3.blake3()
    copy = tempfile.TemporaryFile()
    with open_file(directory / RECORDS) as file:

        def hashed() -> Iterator[bytes]:
            for piece in read_blocks(file):
                hasher.update(piece)
                yield piece

        free_space.write(hashed(), copy, 'the records are copied to $TMPDIR')
    if hasher.digest() != digest:
        raise errors.BundleInvalid(
            f"{directory / RECORDS} does not match the bundle's signature: "
            'copy the bundle again'
        )
    return copy


def iter_records(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the serialized metadata records of an offline transfer bundle.

    :param file: the bundle's metadata file, which is read from its start
    :raises Unreachable: the file is truncated
    :raises PeerMisbehaved: the file is damaged
    """
    file.seek(0)
    yield from framing.FrameReader(read_blocks(file), framing.RECORD_MAXIMUM)


# -- chunks -------------------------------------------------------------------
def write_chunks(
    directory: Path, kind: str, names: Sequence[bytes], data: Iterable[bytes]
) -> tuple[str, int]:
    """Write chunks to a new file of an offline transfer bundle.

    :param kind: ``TABLES`` for pieces of image manifests, ``CHUNKS`` for image
        data
    :param names: the chunks' content hashes
    :param data: content of each chunk; b'' for a chunk that is damaged locally
    :returns: the file's name and its size in bytes
    """
    head = b''.join(names)
    name = f'{kind}-{blake3.blake3(head).hexdigest()[:32]}.geo'

    def frames() -> Iterator[bytes]:
        yield head
        yield from data

    write_atomically(directory / name, framing.frames(frames(), b''))
    return name, (directory / name).stat().st_size


class ChunkFile:
    """Reads one file of chunks from an offline transfer bundle.

    A bundle is a directory that carries data to another site on removable
    media. Use the reader as a context manager.

    :ivar names: content hashes of the chunks in the file
    :raises BundleInvalid: the file is missing, or its header is invalid
    """

    def __init__(self, path: Path):
        self._path = path
        self._file = open_file(path)
        self._frames = framing.FrameReader(
            read_blocks(self._file), framing.BLOB_MAXIMUM
        )
        self._frames.max_frames = 1 + CHUNKS_MAXIMUM
        self._frame_iterator = iter(self._frames)
        try:
            head = self._next()
            if len(head) % NAME_BYTES or not head:
                raise errors.BundleInvalid(
                    f'{path} is damaged: its chunk list is empty or malformed'
                )
        except BaseException:
            self._file.close()
            raise
        self.names = [
            head[offset : offset + NAME_BYTES]
            for offset in range(0, len(head), NAME_BYTES)
        ]

    def __enter__(self) -> ChunkFile:
        return self

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def _next(self) -> bytes:
        try:
            return next(self._frame_iterator)
        except (
            StopIteration,
            errors.Unreachable,
            errors.PeerMisbehaved,
        ) as error:
            raise errors.BundleInvalid(
                f'{self._path} is damaged: {error}'
            ) from error

    def chunks(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield (content hash, verified data) for each chunk in the file.

        Chunks that were damaged at the site that wrote the file are skipped.
        The file can be iterated only once.

        :raises BundleInvalid: the rest of the file is damaged or unreadable
        """
        for name in self.names:
            data = self._next()
            if data and name_of(data) != name:
                raise errors.BundleInvalid(
                    f'{self._path} is damaged: hash mismatch for chunk '
                    f'{name.hex()}'
                )
            if data:
                yield name, data
