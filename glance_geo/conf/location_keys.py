# SPDX-License-Identifier: Apache-2.0
"""The keys that sign image locations.

A signature says that a store of this operator's made a location, for the
image in it. It is made with an upload, and checked where a location enters
metadata: whoever knows a hash, and may set locations, has nothing by it. What
metadata lists is read without a key. So sites need not have the same keys at
any moment, and a key may go at once.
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

# A key is accepted for so long after it was taken out: what it signed just
# before is on its way into metadata, and the file may be half-copied.
_GRACE_SECONDS = 60.0
_LINE = re.compile(r'(?P<id>\S+)\s+(?P<key>[0-9a-fA-F]{64})')


def parse(text: str, path: str) -> dict[str, bytes]:
    """Return the keys in a file's text, the one that signs first.

    :raises ConfigurationInvalid: malformed, or none; no key is shown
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
                f'{path}, line {number}: key {match["id"]} is there twice'
            )
        keys[match['id']] = bytes.fromhex(match['key'])
    if not keys:
        raise errors.ConfigurationInvalid(f'{path} holds no key')
    return keys


@dataclasses.dataclass(frozen=True)
class _Read:
    """Content of a file of keys when it was last read.

    :ivar file: which one it was, and as it was when
    :ivar former: keys that were taken out, accepted until ``until``
    """

    file: tuple[int, ...]
    keys: Mapping[str, bytes]
    former: Mapping[str, bytes]
    until: float


def _next(
    before: _Read | None, file: tuple[int, ...], keys: Mapping[str, bytes]
) -> _Read:
    """Return the content of a file that has changed."""
    if before is None:
        return _Read(file, keys, {}, 0.0)
    if list(before.keys.items()) == list(keys.items()):
        return dataclasses.replace(before, file=file)
    LOG.info(
        'Location keys changed: %s signs; accepted: %s',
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
    return _Read(file, keys, former, changed + _GRACE_SECONDS)


class LocationKeys:
    """The keys in a file that may change at any moment.

    Whoever needs a key gets it from the file as it is then: that is once for
    an upload, and for a location that is set. While the file can't be used,
    the keys that were read last are.

    :ivar trouble: why it can't be used; None: it can
    """

    def __init__(self, path: str):
        self.trouble: str | None = None
        self._incidents = logs.Incidents(LOG)
        self._path = path
        self._read: _Read | None = None

    def all(self) -> Mapping[str, bytes]:
        """Return the keys that are accepted, the one that signs first.

        :raises ConfigurationInvalid: none could be read yet
        """
        return self._current().keys

    def signing(self) -> tuple[str, bytes]:
        """Return the key that signs; raises as ``all``."""
        return next(iter(self.all().items()))

    def standing(self) -> tuple[Mapping[str, str], str | None]:
        """Return the keys' fingerprints, the one that signs first, and why
        the file can't be used, if so."""
        try:
            keys = self.all()
        except errors.ConfigurationInvalid as error:
            return {}, str(error)
        return {
            name: location.fingerprint(key) for name, key in keys.items()
        }, self.trouble

    def verify(self, found: location.Location) -> None:
        """Check the signature of a location that is to enter metadata.

        :raises LocationInvalid: no key of this site has made it, or the site
            has none
        """
        try:
            read = self._current()
        except errors.ConfigurationInvalid as error:
            raise errors.LocationInvalid(
                'this site has no key to check a location with'
            ) from error
        try:
            location.verify(found, read.keys)
        except errors.LocationInvalid:
            if time.time() >= read.until:
                raise
            location.verify(found, read.former)

    def _current(self) -> _Read:
        """Return the present content of the file.

        Threads may do so at once: each ends with the same.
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
                before = self._read = _next(
                    before,
                    file,
                    parse(Path(self._path).read_text(), self._path),
                )
        except (
            OSError,
            UnicodeDecodeError,
            errors.ConfigurationInvalid,
        ) as error:
            return self._kept(error)
        if self.trouble is not None:
            self._incidents.succeeded(_READING)
            self.trouble = None
        return before

    def _kept(self, error: Exception) -> _Read:
        """Return the last good content of a file that can't be used now."""
        text = (
            str(error)
            if isinstance(error, errors.GeoError)
            else f'[{options.GROUP}] location_keys_file {self._path}: '
            f'{getattr(error, "strerror", None) or "it is no text"}'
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
            f'{text}. The keys that were there are used until this '
            f'process ends',
            logging.ERROR,
        )
        self.trouble = text
        return self._read


_FILES: dict[str, LocationKeys] = {}


def of(conf: cfg.ConfigOpts) -> LocationKeys:
    """Return this process's keys; they are read when they are needed."""
    registration.register(conf)
    path = conf[options.GROUP].location_keys_file
    return _FILES.setdefault(path, LocationKeys(path))


# -- changing a file ------------------------------------------------------
def fresh_id() -> str:
    """Return the id of a new key. It says how old the key is, and is never
    given again: a key that went must not be taken for another one."""
    return f'{time.strftime("%Y-%m-%d")}-{secrets.token_hex(2)}'


def with_new(text: str, key_id: str) -> str:
    """Return a file's text with a new key that signs."""
    return f'{key_id} {secrets.token_hex(32)}\n{text}'


def without(text: str, key_id: str) -> str:
    """Return a file's text without a key."""
    return ''.join(
        line
        for line in text.splitlines(keepends=True)
        if line.split()[:1] != [key_id]
    )


def replace(path: Path, text: str) -> None:
    """Put a text in the place of a file's, whose owner and rights stay.

    Nobody ever reads a part of it. May be repeated.

    :raises OSError: nothing was changed
    """
    state = path.stat()
    fresh = path.with_name(f'.{path.name}.{secrets.token_hex(4)}')
    descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, 'w') as file:
            file.write(text)
            os.fchown(file.fileno(), state.st_uid, state.st_gid)
            os.fchmod(file.fileno(), state.st_mode & 0o7777)
            file.flush()
            os.fsync(file.fileno())
        fresh.rename(path)
    except BaseException:
        fresh.unlink(missing_ok=True)
        raise
