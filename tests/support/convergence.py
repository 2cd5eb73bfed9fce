# SPDX-License-Identifier: Apache-2.0
"""An in-process transport between sites, and backups of backends."""

import contextlib
import copy
import os
import shutil
import uuid

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.pages import RecordPage
from glance_geo.db.backends import open_backend
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy
from tests.support import audits


class Wire:
    """A peer client that calls another site directly, without a network.

    :ivar twice: deliver the records twice, in different orders
    :ivar cut: abort the response after this many records
    """

    def __init__(self, here, origin, twice=False, cut=None):
        self.here, self.origin = here, origin
        self.site = origin.site
        self.twice, self.cut = twice, cut

    def _check(self):
        if membership.retired(self.origin.get('site', self.here.site)):
            raise errors.SiteRetired(self.here.site)

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, attested=False):
        if bootstrap:
            membership.reinstate(self.origin, self.here.site)
        self._check()
        origin_vector = self.origin.replication.vector()
        encoded = [
            codec.encode(r) for r in self.origin.replication.newer(vector)
        ]
        if self.twice:
            encoded = encoded[::-1] + encoded
        answer = Frames(encoded, self.cut)
        answer.last = framing.pack(RecordPage(origin_vector).trailer(vector))
        yield answer

    @contextlib.contextmanager
    def states(self, keys):
        yield Frames([codec.encode(r) for r in self.origin.states(keys)])

    def digest(self, request):
        return anti_entropy.answer(self.origin, request)

    def ranges(self, sums):
        return audits.ranges_response(audits.cached_digests(self.origin), sums)

    def round(self, mine):
        return self.origin.rounds.join_round(mine, 'a peer')


class Frames(list):
    def __init__(self, found, cut=None):
        super().__init__(found)
        self.cut = cut

    def __iter__(self):
        for number, frame in enumerate(super().__iter__()):
            if number == self.cut:
                raise errors.Unreachable('cut off')
            yield frame


def snapshot(backend, url):
    """Return a backup of a backend's data."""
    if url == 'memory://':
        return copy.deepcopy(
            {
                name: value
                for name, value in vars(backend).items()
                if name != '_lock'
            }
        )
    if url.startswith('sqlite:'):
        path = f'{url.removeprefix("sqlite:///")}.{uuid.uuid4().hex}'
        backend._query(f"VACUUM INTO '{path}'")
        return path
    return dump(backend)


def dump(backend):
    client = backend._runner.client.server()
    return {
        key: client.dump(key) for key in client.scan_iter(f'{backend._base}:*')
    }


def restored(backend, url, backup):
    """Replace a backend's data with a backup; return the backend to use."""
    if url == 'memory://':
        vars(backend).update(copy.deepcopy(backup))
        backend.renew_generation()  # a process that restarts has a new one
        return backend
    if url.startswith('sqlite:'):
        path = url.removeprefix('sqlite:///')
        backend.close()
        for end in ('-wal', '-shm'):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path + end)
        shutil.copy(backup, f'{path}.new')
        os.replace(f'{path}.new', path)
        return open_backend(url)
    client = backend._runner.client.server()
    client.delete(*client.scan_iter(f'{backend._base}:*'))
    for key, value in backup.items():
        client.restore(key, 0, value)
    backend.renew_generation()  # a real restore restarts the server
    return backend
