# SPDX-License-Identifier: Apache-2.0
"""Signed location URIs, which link an image's metadata to its data.

- ``geo://<store>/<image>/<manifest>/<nonce>/<key id>.<signature>``
- ``ipfs://<CID>?store=...&image=...&nonce=...&proof=<key id>.<signature>``

A location is valid at every site. It contains the image ID because Glance
passes nothing but the location to a store's ``delete``. The nonce keeps a
second upload of the same data from sharing a reference with a deleted first
upload. The keyed signature is needed because users may be allowed to set
locations, and knowing a hash must not grant access to the data.

The signature is verified when a location is added to the metadata. Locations
that are already in the metadata are trusted. IPFS itself uses only the CID of
an ``ipfs://`` location.
"""

from __future__ import annotations

import dataclasses
import hashlib
import hmac
import re
import urllib.parse
from collections.abc import Mapping

from glance_geo.core import errors
from glance_geo.core.ipfs import cids

SCHEME = 'geo'
IPFS_SCHEME = 'ipfs'
SCHEMES = (SCHEME, IPFS_SCHEME)
# If a location names no store of this site, Glance selects the driver by the
# prefix of the scheme.
REMOTE_SUFFIX = '+elsewhere'
_REMOTE_SEPARATOR = f'{REMOTE_SUFFIX}://'
_STORE = re.compile(r'[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}')
_IMAGE = re.compile(r'[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}')
_HEX64 = re.compile(r'[0-9a-f]{64}')
_NONCE = re.compile(r'[0-9a-f]{16}')
_KEY_ID = re.compile(r'[A-Za-z0-9_-]{1,32}')
_SIGNATURE_BYTES = 20


def _require_match(pattern: re.Pattern[str], text: str, part_name: str) -> str:
    if not pattern.fullmatch(text):
        raise errors.LocationInvalid(
            f'invalid image location: malformed {part_name}'
        )
    return text


@dataclasses.dataclass(frozen=True)
class Location:
    """A parsed URI that tells Glance where an image's data is stored.

    The URI is well-formed, but its signature has not necessarily been
    verified.

    :ivar store: name of the Glance store
    :ivar image: image ID
    :ivar nonce: a value that is unique to the upload
    :ivar key_id: ID of the key that signed the URI
    """

    store: str
    image: str
    nonce: str
    key_id: str
    signature: str

    @property
    def signed_part(self) -> str:
        """The part of the URI that the signature covers."""
        raise NotImplementedError

    @property
    def uri(self) -> str:
        """The complete location URI, including the signature."""
        raise NotImplementedError


@dataclasses.dataclass(frozen=True)
class GeoLocation(Location):
    """The location of an image's data in a ``geo`` store.

    :ivar manifest: the 32-byte name (content hash) of the image's manifest
    """

    manifest: bytes

    @property
    def signed_part(self) -> str:
        return (
            f'{SCHEME}://{self.store}/{self.image}/{self.manifest.hex()}/'
            f'{self.nonce}'
        )

    @property
    def uri(self) -> str:
        return f'{self.signed_part}/{self.key_id}.{self.signature}'


@dataclasses.dataclass(frozen=True)
class IPFSLocation(Location):
    """The location of an image's data in an ``ipfs`` store.

    :ivar cid: the file's IPFS content identifier, as text
    """

    cid: str

    @property
    def signed_part(self) -> str:
        return (
            f'{IPFS_SCHEME}://{self.cid}?store={self.store}&image='
            f'{self.image}&nonce={self.nonce}'
        )

    @property
    def uri(self) -> str:
        return f'{self.signed_part}&proof={self.key_id}.{self.signature}'


@dataclasses.dataclass(frozen=True)
class RemoteLocation:
    """A placeholder location for image data that only other sites can read.

    The placeholder is generated when the image's metadata is read, and is
    never stored. It names the sites and their site-local stores, but not the
    paths within the stores.

    :ivar scheme: URI scheme of the store driver that handles the placeholder
    :ivar places: each store that has the data, as ``SITE/STORE``
    """

    scheme: str
    image: str
    places: tuple[str, ...]

    @property
    def uri(self) -> str:
        """The placeholder as a location URI."""
        query = urllib.parse.urlencode(
            [('at', place) for place in self.places], safe='/'
        )
        return f'{self.scheme}{_REMOTE_SEPARATOR}{self.image}?{query}'


def is_remote(uri: str) -> bool:
    """Return True if a location URI is a placeholder for data that only other
    sites can read.
    """
    return any(
        uri.startswith(f'{scheme}{_REMOTE_SEPARATOR}') for scheme in SCHEMES
    )


def parse_remote(uri: str) -> RemoteLocation:
    """Parse the placeholder URI of image data that is at other sites.

    Such a URI replaces locations in stores that this site cannot access, and
    names the sites and stores that have the data. The caller must have checked
    the URI with ``is_remote``.
    """
    scheme, _, rest = uri.partition(_REMOTE_SEPARATOR)
    image, _, query = rest.partition('?')
    return RemoteLocation(
        scheme,
        image,
        tuple(value for _, value in urllib.parse.parse_qsl(query)),
    )


def is_key_id(text: str) -> bool:
    """Return True if ``text`` is a valid ID for a location signing key."""
    return _KEY_ID.fullmatch(text) is not None


def fingerprint(key: bytes) -> str:
    """Return a short hash that identifies a location signing key without
    revealing it.
    """
    return hashlib.blake2b(
        key, digest_size=8, person=b'location key'
    ).hexdigest()


def _sign(key: bytes, text: str) -> str:
    return (
        hmac.new(key, text.encode(), hashlib.sha256)
        .digest()[:_SIGNATURE_BYTES]
        .hex()
    )


def _validate_parts(
    store: str, image: str, nonce: str, key_id: str
) -> tuple[str, str, str, str]:
    return (
        _require_match(_STORE, store, 'store name'),
        _require_match(_IMAGE, image, 'image ID'),
        _require_match(_NONCE, nonce, 'nonce'),
        _require_match(_KEY_ID, key_id, 'key ID'),
    )


def issue(
    store: str,
    image: str,
    manifest: bytes,
    nonce: str,
    key_id: str,
    key: bytes,
) -> GeoLocation:
    """Create a signed location for an image's data in a ``geo`` store.

    :param manifest: name (content hash) of the image's manifest
    :param nonce: 16 hex digits that are unique to this upload
    :param key: the secret signing key with the ID ``key_id``
    :raises LocationInvalid: a part is malformed, for example an image ID that
        is not a UUID
    """
    unsigned = GeoLocation(
        *_validate_parts(store, image, nonce, key_id), '', manifest
    )
    return dataclasses.replace(
        unsigned, signature=_sign(key, unsigned.signed_part)
    )


def issue_ipfs(
    store: str, image: str, cid: str, nonce: str, key_id: str, key: bytes
) -> IPFSLocation:
    """Create a signed location for an image's data in an ``ipfs`` store.

    :param nonce: 16 hex digits that are unique to this upload
    :param key: the secret signing key with the ID ``key_id``
    :raises LocationInvalid: a part is malformed
    """
    unsigned = IPFSLocation(
        *_validate_parts(store, image, nonce, key_id), '', cid
    )
    return dataclasses.replace(
        unsigned, signature=_sign(key, unsigned.signed_part)
    )


def parse(uri: str) -> Location:
    """Parse a ``geo://`` or ``ipfs://`` location URI without verifying its
    signature.

    :raises LocationInvalid: the URI has another scheme or is malformed
    """
    scheme, separator, rest = uri.partition('://')
    if not separator or scheme not in SCHEMES or len(uri) > 512:
        raise errors.LocationInvalid(
            'invalid image location: expected a geo:// or ipfs:// URI of at '
            'most 512 characters'
        )
    return (_parse_geo if scheme == SCHEME else _parse_ipfs)(rest)


def _parse_proof(text: str) -> tuple[str, str]:
    key_id, dot, signature = text.partition('.')
    if not dot:
        raise errors.LocationInvalid(
            'invalid image location: the signature is missing'
        )
    return key_id, signature


def _parse_geo(rest: str) -> GeoLocation:
    parts = rest.split('/')
    if len(parts) != 5:
        raise errors.LocationInvalid(
            'invalid image location: a geo:// URI must have five path '
            'components'
        )
    store, image, manifest, nonce, proof = parts
    key_id, signature = _parse_proof(proof)
    return GeoLocation(
        *_validate_parts(store, image, nonce, key_id),
        signature,
        bytes.fromhex(_require_match(_HEX64, manifest, 'manifest')),
    )


def _parse_ipfs(rest: str) -> IPFSLocation:
    cid, _, query = rest.partition('?')
    parts = urllib.parse.parse_qsl(query, keep_blank_values=True)
    values = dict(parts)
    if [name for name, _ in parts] != ['store', 'image', 'nonce', 'proof']:
        raise errors.LocationInvalid(
            'invalid image location: an ipfs:// URI must have the '
            'parameters store, image, nonce and proof'
        )
    try:
        cids.parse(cid)
    except errors.CIDInvalid as error:
        raise errors.LocationInvalid(str(error)) from error
    key_id, signature = _parse_proof(values['proof'])
    return IPFSLocation(
        *_validate_parts(
            values['store'], values['image'], values['nonce'], key_id
        ),
        signature,
        cid,
    )


def verify(location: Location, keys: Mapping[str, bytes]) -> None:
    """Verify a location's signature.

    :param keys: the accepted signing keys, by key ID
    :raises LocationInvalid: the key is unknown or the signature does not match
    """
    key = keys.get(location.key_id)
    if key is None:
        raise errors.LocationInvalid(
            'the image location is signed with unknown key '
            f'{location.key_id!r}'
        )
    if not hmac.compare_digest(
        _sign(key, location.signed_part).encode(), location.signature.encode()
    ):
        raise errors.LocationInvalid(
            'the image location has an invalid signature'
        )
