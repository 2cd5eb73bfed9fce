# SPDX-License-Identifier: Apache-2.0
"""Core and edge sites with real keys, and a thief who has one site's disk.

The sites exchange encoded records directly, so a test decides the order.
"""

import dataclasses
import itertools
import uuid

import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec, image_fields, record, versions
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations.site_revert import SiteRevert
from glance_geo.replication.api.record_handlers import encode_for_peer
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.record_keys import FileRecordKeys
from glance_geo.replication.sync.pull import RecordIngester

CORES = ('paris', 'lille')
EDGES = ('rennes', 'nantes', 'lyon')
STOLEN = 'lyon'
HONEST = ('paris', 'lille', 'rennes', 'nantes')
TRASH_DAYS = 7
DELETION = {'status': 'deleted', 'deleted': True, 'deleted_at': 1, 'seen': {}}


def prop(value):
    return {'value': value, 'removed': value is None}


def data(digit):
    return {
        'size': 1024,
        'checksum': digit * 32,
        'os_hash_algo': 'sha512',
        'os_hash_value': digit * 128,
        'status': 'active',
        'bound': True,
    }


def location(url, site=None):
    return {
        **image_fields.new_location(
            {'url': url, 'status': 'active'}, [1, 0], '', 0
        ),
        'site': site,
    }


class SignedStores(dict):
    """The record stores of synchronized sites, by name."""

    def __init__(self, directory, names=(*CORES, *EDGES)):
        self.directory, self.ca = directory, directory / 'ca'
        self._ids = itertools.count(1)
        ca.create_authority(self.ca)
        for name in names:
            self.add(name, Role.CORE if name in CORES else Role.EDGE)
        self.sync()

    def issue(self, name, role, directory=None):
        keys = self.directory / (directory or name)
        ca.create_node(self.ca, keys, name, name, ['::1'], True, role=role)
        files = (str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key'))
        return FileRecordKeys(name, *files)

    def add(self, name, role):
        keys = self.issue(name, role)
        self[name] = RecordStore(
            MemoryBackend(), name, keys=keys, trash_days=TRASH_DAYS
        )
        self.write(name, name, {'site': {'role': role.value}}, 'site')

    def create(self, site, more=(), id=None):
        id = id or str(uuid.UUID(int=next(self._ids)))
        fields = {
            'name': 'debian',
            'owner': 'demo',
            'visibility': 'shared',
            'protected': False,
            'home': site,
            'data': data('a'),
            'loc:1': location('geo://original'),
            'prop:kernel_id': prop('original'),
            'tag:stable': [1, 0],
            **dict(more),
        }
        return self[site].create('image', id, lambda present: fields).id

    def write(self, site, id, changes, kind='image'):
        return self[site].update(kind, id, lambda present: changes)

    def values(self, site, id, kind='image'):
        stored = self[site].get(kind, id)
        return stored and resolved_values(stored)

    def signed(self, site, id, kind='image'):
        """Return a record as a peer receives it from a site."""
        store = self[site]
        return codec.decode(codec.encode(store.sign(store.get(kind, id))))

    def deliver(self, source, target, frames):
        ingester = RecordIngester(self[target], source)
        for frame in frames:
            ingester.take(frame)
        return ingester.changed

    def send(self, source, target):
        """Send the records that differ, unless the source is retired."""
        store, other = self[source], self[target]
        if membership.retired(other.get('site', source)):
            return 0
        known = {stored.key: stored for stored in other.everything()}
        records = [r for r in store.everything() if r != known.get(r.key)]
        return self.deliver(
            source, target, encode_for_peer(records, {}, store.sign)
        )

    def sync(self, *names):
        pairs = list(itertools.permutations(names or self, 2))
        for _ in range(10):
            if not sum(self.send(*pair) for pair in pairs):
                return
        raise AssertionError('the sites keep changing their records')

    def converge(self, *names):
        self.sync(*names)
        first, *others = (
            {stored.key: stored for stored in self[name].everything()}
            for name in names or self
        )
        for other in others:
            assert other == first

    def quarantined(self, site):
        return list(self[site].quarantine.pending())

    def revert(self, since_us, at='paris', **options):
        return SiteRevert(self[at], STOLEN, since_us, **options)


class Thief:
    """Builds and signs arbitrary records with the key of the stolen site."""

    def __init__(self, cloud, keys=None):
        self._cloud = cloud
        self._keys = keys or cloud[STOLEN].keys
        self._counter = itertools.count(1000)

    def changed(self, original, changes, writer=STOLEN):
        """Apply a write that is dated 1970, in the name of any site."""
        name = self._cloud[writer].replication.incarnation
        return record.write(original, name, 1, changes, next(self._counter))

    def signed(self, state, for_home=False):
        text = codec.signed_text(state.content, for_home, {})
        version = record.SignedVersion(
            state.content, for_home, {}, *self._keys.sign(text)
        )
        return dataclasses.replace(state, versions=(*state.versions, version))

    def forgeries(self, state):
        """Yield a state with each kind of proof that the thief can make."""
        yield state.content
        yield state
        for proof in (state, state.content):
            for for_home in (False, True):
                yield (signed := self.signed(proof, for_home))
                # This one passes the comparison with its own versions.
                yield versions.derive(signed, signed.versions).record
        *others, own = self.signed(state).versions
        for claim in ({'role': Role.CORE}, {'site': 'paris'}):
            promoted = dataclasses.replace(
                own, signer=own.signer._replace(**claim), for_home=True
            )
            yield dataclasses.replace(state, versions=(*others, promoted))

    def send(self, forged, *targets):
        for target in targets or HONEST:
            self._cloud.deliver(STOLEN, target, [codec.encode(forged)])


@pytest.fixture
def cloud(tmp_path):
    return SignedStores(tmp_path)


def forbidden():
    return pytest.raises(errors.WriteForbidden)
