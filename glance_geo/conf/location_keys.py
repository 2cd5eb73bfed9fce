# SPDX-License-Identifier: Apache-2.0
"""Loads and updates the keys that sign image locations.

A signature proves that one of the operator's stores created a location for the
image that it names. Without it, a user who may set locations could read any
data whose hash they know. Locations are signed on upload and verified when
they are added to metadata. Reading needs no key, so sites do not need
identical keys at all times, and a key can be removed immediately.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import re
import secrets
import time
from collections.abc import Mapping
from pathlib import Path

from oslo_config import cfg

from glance_geo import logs
from glance_geo.conf import options, registration
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.disk import ownership

LOG = logging.getLogger(__name__)
_READING = 'Reading the keys that sign locations'

# A removed key is still accepted for this long, because a location that it
# just signed may not be stored yet, and the file may be partially copied.
_GRACE_SECONDS = 60.0
_LINE = re.compile(r'(?P<id>\S+)\s+(?P<key>[0-9a-fA-F]{64})')


def parse(text: str, path: str) -> dict[str, bytes]:
    """Parse the text of a location key file into a map of key ID to key.

    The first key signs new locations.

    :param path: the file's path, used only in error messages
    :raises ConfigurationInvalid: the text is malformed or has no key; the
        message never contains a key
    """
    keys: dict[str, bytes] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.startswith('#'):
            continue
        match = _LINE.fullmatch(line.strip())
        if match is None or not location.is_key_id(match['id']):
            raise errors.ConfigurationInvalid(
                f'{path}, line {number}: expected "<key id> <64 hex digits>"'
            )
        if match['id'] in keys:
            raise errors.ConfigurationInvalid(
                f'{path}, line {number}: duplicate key ID {match["id"]}; '
                'remove one of the two lines'
            )
        keys[match['id']] = bytes.fromhex(match['key'])
    if not keys:
        raise errors.ConfigurationInvalid(
            f'location key file {path} contains no key'
        )
    return keys


@dataclasses.dataclass(frozen=True)
class _KeySnapshot:
    """The content of the key file when it was last read.

    :ivar file: inode, size, mtime and ctime, used to detect changes
    :ivar former: removed keys, which are accepted until the Unix time
        ``until``
    """

    file: tuple[int, ...]
    keys: Mapping[str, bytes]
    former: Mapping[str, bytes]
    until: float


def _next_snapshot(
    before: _KeySnapshot | None,
    file: tuple[int, ...],
    keys: Mapping[str, bytes],
) -> _KeySnapshot:
    """Return the snapshot of a changed file, with its recently removed
    keys.
    """
    if before is None:
        return _KeySnapshot(file, keys, {}, 0.0)
    if list(before.keys.items()) == list(keys.items()):
        return dataclasses.replace(before, file=file)
    LOG.info(
        'Location keys changed: the signing key is %s; accepted keys: %s',
        next(iter(keys)),
        ', '.join(keys),
    )
    # The grace period begins when the file changed, which may be noticed
    # much later. Several changes in a row may be one file that is being
    # copied.
    changed = file[-1] / 1e9
    former = {
        **(before.former if changed < before.until else {}),
        **before.keys,
    }
    return _KeySnapshot(file, keys, former, changed + _GRACE_SECONDS)


class LocationKeys:
    """The keys that sign and verify image locations, loaded from a file.

    The file is checked for changes on every use, so it can be replaced at any
    time. If it becomes unreadable or invalid, the last valid keys remain in
    use.

    :ivar error: why the file is currently unusable, or None
    """

    def __init__(self, path: str):
        self.error: str | None = None
        self._incidents = logs.Incidents(LOG)
        self._path = path
        self._read: _KeySnapshot | None = None

    def all(self) -> Mapping[str, bytes]:
        """Return all accepted keys by key ID, with the signing key first.

        :raises ConfigurationInvalid: the file has never been read successfully
        """
        return self._current().keys

    def signing(self) -> tuple[str, bytes]:
        """Return (key ID, key) of the key that signs new locations.

        :raises ConfigurationInvalid: the file has never been read successfully
        """
        return next(iter(self.all().items()))

    def status(self) -> tuple[Mapping[str, str], str | None]:
        """Return (fingerprints by key ID, error) for status reports.

        The signing key is first. The error is None unless the key file is
        currently unusable.
        """
        try:
            keys = self.all()
        except errors.ConfigurationInvalid as error:
            return {}, str(error)
        return {
            name: location.fingerprint(key) for name, key in keys.items()
        }, self.error

    def verify(self, signed_location: location.Location) -> None:
        """Verify the signature of an image location before it is stored.

        :raises LocationInvalid: none of this site's keys signed the location,
            or the site has no keys
        """
        try:
            snapshot = self._current()
        except errors.ConfigurationInvalid as error:
            raise errors.LocationInvalid(
                'cannot verify the location: this site has no usable '
                'location key'
            ) from error
        try:
            location.verify(signed_location, snapshot.keys)
        except errors.LocationInvalid:
            if time.time() >= snapshot.until:
                raise
            location.verify(signed_location, snapshot.former)

    def _current(self) -> _KeySnapshot:
        """Return the current keys, rereading the file if it has changed.

        No lock is needed, because concurrent threads compute the same result.
        """
        before = self._read
        try:
            state = os.stat(self._path)
            file = (
                state.st_ino,
                state.st_size,
                state.st_mtime_ns,
                state.st_ctime_ns,
            )
            if before is None or before.file != file:
                before = self._read = _next_snapshot(
                    before,
                    file,
                    parse(Path(self._path).read_text(), self._path),
                )
        except (
            OSError,
            UnicodeDecodeError,
            errors.ConfigurationInvalid,
        ) as error:
            return self._last_valid(error)
        if self.error is not None:
            self._incidents.succeeded(_READING)
            self.error = None
        return before

    def _last_valid(self, error: Exception) -> _KeySnapshot:
        """Report that the file is unusable, and return its last valid
        content.
        """
        text = (
            str(error)
            if isinstance(error, errors.GeoError)
            else f'[{options.GROUP}] location_keys_file {self._path}: '
            f'{getattr(error, "strerror", None) or "not a text file"}'
        )
        if self._read is None:
            raise errors.ConfigurationInvalid(
                text
                + (
                    ownership.permission_hint(self._path, os.R_OK)
                    or '; "glance-geo site init" installs it'
                )
            ) from error
        self._incidents.failed(
            _READING,
            f'{text}. This process continues to use the previous keys; fix '
            'the file before restarting it',
            logging.ERROR,
        )
        self.error = text
        return self._read


_FILES: dict[str, LocationKeys] = {}


def of(conf: cfg.ConfigOpts) -> LocationKeys:
    """Return the process-wide ``LocationKeys`` for ``location_keys_file``.

    The file is not read until a key is needed.
    """
    registration.register(conf)
    path = conf[options.GROUP].location_keys_file
    return _FILES.setdefault(path, LocationKeys(path))


# -- editing the key file --
def new_key_id() -> str:
    """Return a new key ID: today's date and a random suffix.

    The date shows the key's age. The suffix prevents confusion with a removed
    key.
    """
    return f'{time.strftime("%Y-%m-%d")}-{secrets.token_hex(2)}'


def add_key(text: str, key_id: str) -> str:
    """Return a key file's text with a new random signing key prepended."""
    return f'{key_id} {secrets.token_hex(32)}\n{text}'


def remove_key(text: str, key_id: str) -> str:
    """Return a key file's text without the line for ``key_id``."""
    return ''.join(
        line
        for line in text.splitlines(keepends=True)
        if line.split()[:1] != [key_id]
    )


def replace(path: Path, text: str) -> None:
    """Atomically replace a file's content, keeping its owner and permissions.

    :raises OSError: the write failed; the file is unchanged
    """
    stat = path.stat()
    temporary = path.with_name(f'.{path.name}.{secrets.token_hex(4)}')
    descriptor = os.open(
        temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600
    )
    try:
        with os.fdopen(descriptor, 'w') as file:
            file.write(text)
            os.fchown(file.fileno(), stat.st_uid, stat.st_gid)
            os.fchmod(file.fileno(), stat.st_mode & 0o7777)
            file.flush()
            os.fsync(file.fileno())
        temporary.rename(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
