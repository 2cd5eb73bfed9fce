# SPDX-License-Identifier: Apache-2.0
"""A wire between sites, and backups of engines."""

import contextlib
import copy
import os
import shutil
import uuid

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.db.backends import open_backend
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy
from tests.support import audits


class Wire:
    """What one site asks another, without a network between them.

    :ivar twice: records come twice and in another order
    :ivar cut: the answer ends after so many records
    """

    def __init__(self, here, origin, twice=False, cut=None):
        self.here, self.origin = here, origin
        self.site = origin.site
        self.twice, self.cut = twice, cut

    def _check(self):
        if membership.retired(self.origin.get('site', self.here.site)):
            raise errors.SiteRetired(self.here.site)

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False):
        if bootstrap:
            membership.reinstate(self.origin, self.here.site)
        self._check()
        mine = self.origin.vector()
        found = [codec.encode(r) for r in self.origin.newer(vector)]
        if self.twice:
            found = found[::-1] + found
        answer = Frames(found, self.cut)
        answer.last = framing.pack(mine)
        yield answer

    @contextlib.contextmanager
    def states(self, keys):
        yield Frames([codec.encode(r) for r in self.origin.states(keys)])

    def digest(self, document):
        return anti_entropy.answer(self.origin, document)

    def ranges(self, sums):
        return audits.told(audits.kept(self.origin), sums)

    def round(self, mine):
        return self.origin.join_round(mine, 'a peer')


class Frames(list):
    def __init__(self, found, cut=None):
        super().__init__(found)
        self.cut = cut

    def __iter__(self):
        for number, frame in enumerate(super().__iter__()):
            if number == self.cut:
                raise errors.Unreachable('cut off')
            yield frame


def snapshot(engine, url):
    """Return a backup of an engine's data."""
    if url == 'memory://':
        return copy.deepcopy(
            {
                name: value
                for name, value in vars(engine).items()
                if name != '_lock'
            }
        )
    if url.startswith('sqlite:'):
        path = f'{url.removeprefix("sqlite:///")}.{uuid.uuid4().hex}'
        engine._query(f"VACUUM INTO '{path}'")
        return path
    return dump(engine)


def dump(engine):
    client = engine._runner.client.server()
    return {
        key: client.dump(key) for key in client.scan_iter(f'{engine._base}:*')
    }


def restored(engine, url, backup):
    """Put a backup in the place of the data; return the engine over it."""
    if url == 'memory://':
        vars(engine).update(copy.deepcopy(backup))
        engine.renew_generation()  # a process that restarts has a new one
        return engine
    if url.startswith('sqlite:'):
        path = url.removeprefix('sqlite:///')
        engine.close()
        for end in ('-wal', '-shm'):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path + end)
        shutil.copy(backup, f'{path}.new')
        os.replace(f'{path}.new', path)
        return open_backend(url)
    client = engine._runner.client.server()
    client.delete(*client.scan_iter(f'{engine._base}:*'))
    for key, value in backup.items():
        client.restore(key, 0, value)
    engine.renew_generation()  # as the restart does with which it is restored
    return engine
