# SPDX-License-Identifier: Apache-2.0
"""A Byzantine member site: it has a valid certificate and can forge any
response.
"""

import msgpack
import pytest
import webob

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import SignedVersion
from glance_geo.db import api
from glance_geo.replication.rpc import framing
from tests.hostile import mutations, ordinary, sites

OWN = '0' * 8 + ordinary.IMAGE[8:]
_FRAMES = {
    'nothing': b'',
    'bytes': b'\1x',
    'no word': b'\0x',
    'zeros': bytes(1 << 20),
}


def is_stream(body):
    """Return whether a response is a compressed stream of frames."""
    return body[:4] == b'\x28\xb5\x2f\xfd'


def frames_in(body):
    """Return the data frames and the final frame of a response."""
    reader = framing.FrameReader([body], framing.RECORD_MAXIMUM)
    return list(reader), reader.last


class _Lying:
    """A wrapper of the peer API that records requests and forges responses.

    :param honest: the real peer API
    """

    def __init__(self, honest, site):
        self._honest, self._site = honest, site

    def __getattr__(self, name):
        return getattr(self._honest, name)

    def __call__(self, environ, start_response):
        request = webob.Request(environ)
        body, path = request.body, request.path_info
        response = request.get_response(self._honest)
        if response.status_code < 300:
            document = msgpack.unpackb(body, strict_map_key=False)
            self._site.heard[path, *sorted(document, key=str)] = (
                document,
                response.body,
            )
            if path in self._site.lies:
                response.body = self._site.lies[path](response.body)
        return response(environ, start_response)


class Site(sites.Site):
    """A site with a SQLite database and a data API.

    :ivar heard: the last request and honest response, by path and request keys
    :ivar lies: by path, a function that turns an honest response into a forged
        one
    """

    def __init__(self, name, folder, authority):
        super().__init__(name, folder, authority)
        self.heard, self.lies = {}, {}
        self.open()

    def open(self):
        self.data_api = api.load(
            f'sqlite:///{self.folder}/metadata.db',
            site=self.name,
            keys=self.records.keys,
        )
        self.records = self.data_api.records

    def connect(self, peers):
        super().connect(peers)
        self.agent.peer_server = _Lying(self.agent.peer_server, self)

    def close(self):
        self.stop()
        self.data_api.close()


def exchange(sync):
    """Run a pull, notification, gossip and audit with a peer; return whether
    they succeeded.
    """
    sync.pull_soon()
    sync.notify_soon()
    sync.maintenance._round_due = 0
    sync.maintenance._audit_due = 0
    return sync.attempt()


def assert_healthy(victim, honest, number):
    """Assert that the victim still syncs, runs maintenance and serves
    users.
    """
    for source, other in ((honest, victim), (victim, honest)):
        id = f'{number:08x}-{source.name.ljust(4, "x")[:4]}'
        source.records.create('image', id, lambda present: {'name': 'new'})
        assert exchange(other.agent.syncs[source.name]), (
            other.agent.peer_table[source.name].error
        )
        assert other.records.get('image', id), f'{id} does not come'
    ordinary.run_maintenance(victim.agent)
    ordinary.read_all(victim.data_api)
    reopened = api.load(f'sqlite:///{victim.folder}/metadata.db', site='paris')
    ordinary.read_all(reopened)
    assert (
        reopened.records.replication.incarnation
        == victim.records.replication.incarnation
    )
    assert reopened.image_get(ordinary.USER, OWN)['name'] == 'own'
    reopened.close()


@pytest.fixture
def met(tmp_path, authority):
    """The victim, an honest site and a Byzantine site, after a full sync."""
    created = [
        Site(name, tmp_path, authority)
        for name in ('paris', 'rennes', 'nantes')
    ]
    for site in created:
        site.serve()
    for site in created:
        site.connect([peer for peer in created if peer is not site])
        site.agent.contacts.publisher.announce()
    ordinary.write_all_kinds(created[2].data_api, 'nantes')
    created[0].data_api.image_create(
        ordinary.ADMIN,
        {'id': OWN, 'name': 'own', 'status': 'queued', 'owner': 'two'},
    )
    for site in created:
        for sync in site.agent.syncs.values():
            exchange(sync)
            assert sync.peer.error is None
    yield created
    for site in created:
        site.close()


def signed(site, frame):
    """Sign a forged record, so that it reaches the checks that follow the
    signature. Any other frame is returned unchanged.
    """
    try:
        record = codec.decode(frame).content
    except errors.GeoError:
        return frame
    signature = site.records.keys.sign(codec.signed_text(record, False, {}))
    record.versions = (SignedVersion(record.content, False, {}, *signature),)
    return codec.encode(record)


def frames(data_frames, last=b''):
    """Encode arbitrary frames as a response body."""
    return b''.join(framing.frames(data_frames, last))


def answers(body):
    """Yield (description, body factory) for each mutation of an honest
    response.
    """
    if is_stream(body):
        data_frames, last = frames_in(body)
        for description, make in mutations.mutations(
            msgpack.unpackb(last, strict_map_key=False) if last else None
        ):
            yield (
                f'the last frame {description}',
                lambda make=make: frames(
                    data_frames, mutations.packed(make())
                ),
            )
        for description, data in _FRAMES.items():
            yield (
                f'a frame of {description}',
                lambda data=data: frames([*data_frames, data], last),
            )
        yield 'no last frame', lambda: frames(data_frames, last)[:-9]
    elif body[:1] == bytes([codec.VERSION]):
        for description, make in mutations.of_record(body):
            yield description, lambda make=make: mutations.sealed(make())
    elif body:
        for description, make in mutations.mutations(
            msgpack.unpackb(body, strict_map_key=False)
        ):
            yield description, lambda make=make: mutations.packed(make())
