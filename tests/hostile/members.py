# SPDX-License-Identifier: Apache-2.0
"""A member that lies: its certificate is valid, and each of its answers can be
another than an honest site's."""

import msgpack
import pytest
import webob

from glance_geo.core.records import codec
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
    """Say whether an answer is a compressed stream of frames."""
    return body[:4] == b'\x28\xb5\x2f\xfd'


def frames_in(body):
    """Return the frames of an answer, and its last one."""
    reader = framing.FrameReader([body], framing.RECORD_MAXIMUM)
    return list(reader), reader.last


class _Lying:
    """A peers' API that answers as its site wants.

    :param honest: the real one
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
            asked = msgpack.unpackb(body, strict_map_key=False)
            self._site.heard[path, *sorted(asked, key=str)] = (
                asked,
                response.body,
            )
            if path in self._site.lies:
                response.body = self._site.lies[path](response.body)
        return response(environ, start_response)


class Site(sites.Site):
    """A site with a database in a file, and the data API of its users.

    :ivar heard: path -> the last honest request to this site, and the answer
    :ivar lies: path -> what makes another answer of an honest one
    """

    def __init__(self, name, folder, authority):
        super().__init__(name, folder, authority)
        self.heard, self.lies = {}, {}
        self.open()

    def open(self):
        self.data_api = api.load(
            f'sqlite:///{self.folder}/metadata.db', site=self.name
        )
        self.records = self.data_api.records

    def connect(self, peers):
        super().connect(peers)
        self.agent.peer_server = _Lying(self.agent.peer_server, self)

    def close(self):
        self.stop()
        self.data_api.close()


def exchange(sync):
    """Do with a peer all that is ever due; return whether it went well."""
    sync.pull_soon()
    sync.notify_soon()
    sync.maintenance._gossip_due = 0
    sync.maintenance._audit_due = 0
    return sync.attempt()


def is_well(victim, honest, number):
    """Check that a site is as good as it was; raises what is wrong."""
    for source, other in ((honest, victim), (victim, honest)):
        id = f'{number:08x}-{source.name.ljust(4, "x")[:4]}'
        source.records.create('image', id, lambda present: {'name': 'new'})
        assert exchange(other.agent.syncs[source.name]), other.agent.syncs[
            source.name
        ].error
        assert other.records.get('image', id), f'{id} does not come'
    ordinary.upkeep(victim.agent)
    ordinary.look(victim.data_api)
    anew = api.load(f'sqlite:///{victim.folder}/metadata.db', site='paris')
    ordinary.look(anew)
    assert anew.records.incarnation == victim.records.incarnation
    assert anew.image_get(ordinary.USER, OWN)['name'] == 'own'
    anew.close()


@pytest.fixture
def met(tmp_path, authority):
    """The victim, an honest site, and one that lies; all have met."""
    made = [
        Site(name, tmp_path, authority)
        for name in ('paris', 'rennes', 'nantes')
    ]
    for site in made:
        site.serve()
    for site in made:
        site.connect([peer for peer in made if peer is not site])
        site.agent.contacts.publisher.announce()
    ordinary.day(made[2].data_api, 'nantes')
    made[0].data_api.image_create(
        ordinary.ADMIN,
        {'id': OWN, 'name': 'own', 'status': 'queued', 'owner': 'two'},
    )
    for site in made:
        for sync in site.agent.syncs.values():
            exchange(sync)
            assert sync.error is None
    yield made
    for site in made:
        site.close()


def frames(found, last=b''):
    """Return an answer of frames, also of such as nobody could pack."""
    return b''.join(framing.frames(found, last))


def answers(body):
    """Yield (what was done, what returns the body) for an honest answer."""
    if is_stream(body):
        found, last = frames_in(body)
        for what, make in mutations.mutations(
            msgpack.unpackb(last, strict_map_key=False) if last else None
        ):
            yield (
                f'the last frame {what}',
                lambda make=make: frames(found, mutations.packed(make())),
            )
        for what, data in _FRAMES.items():
            yield (
                f'a frame of {what}',
                lambda data=data: frames([*found, data], last),
            )
        yield 'no last frame', lambda: frames(found, last)[:-9]
    elif body[:1] == bytes([codec.VERSION]):
        for what, make in mutations.of_record(body):
            yield what, lambda make=make: mutations.sealed(make())
    elif body:
        for what, make in mutations.mutations(
            msgpack.unpackb(body, strict_map_key=False)
        ):
            yield what, lambda make=make: mutations.packed(make())
