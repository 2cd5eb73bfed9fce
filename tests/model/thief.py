# SPDX-License-Identifier: Apache-2.0
"""An attacker who has the disks and keys of one edge site (P10).

The site's agents keep running. The thief makes requests to its Glance API
without the local checks, sends peer messages, lies in responses, and adds
forged records to those that other sites pull.
"""

import collections
import contextlib
import uuid

import webob.exc
from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import codec, record, versions
from glance_geo.core.records.record import REMOVED, Creation, Record
from glance_geo.core.replicas.model import Replica
from glance_geo.core.transfer import blocks
from glance_geo.replication.rpc import framing, messages
from tests.model.ledger import shown_at
from tests.support.attacks import members
from tests.support.cloud.images import RequestFailed
from tests.support.records import signed_sites
from tests.support.records.signed_sites import DELETION, location, prop

NAME = 'stolen'
"""The name that the thief gives to images."""
_MOVES_PER_STEP = 3
_COMMAND_SECONDS = 10
_FAVOURITES = '/v1/home', '/v1/block', '/v1/block'
# A response of this size has image data, which is random and larger.
_DATA_BYTES = 10_000
_REFUSALS = (
    RequestFailed,
    webob.exc.HTTPException,
    exception.GlanceException,
    errors.GeoError,
    ConnectionError,
    TimeoutError,
)


class Thief:
    """Attacks other sites. The public methods take an image and a random
    generator.
    """

    def __init__(self, cloud, ledger, site):
        self.nodes = [node for node in cloud if node.site == site]
        self._ledger, self._site = ledger, site
        self._node = self.nodes[0]
        self._old_records = collections.defaultdict(list)
        self._forgeries = collections.deque(maxlen=2 * _MOVES_PER_STEP)
        for node in self.nodes:
            node.tamper['/v1/records'] = self._add_forgeries
            node.tamper['/v1/leases'] = _grant_all
        for image in ledger:
            self._remember(image)

    def misuse_api(self, image, rng):
        """Make any requests, and run any commands."""
        node, id = self._node, image.id
        images, data = node.images, rng.randbytes(30_000)

        def run(*words):
            node.attempt(*words, timeout=_COMMAND_SECONDS)

        def add_location():
            url = rng.choice(('http://stolen/a', 'file:///etc/shadow'))
            values = {'url': url, 'metadata': {}, 'status': 'active'}
            node.api.program.run(
                node.api.db.image_location_add, images.context, id, values
            )

        def delete():
            images.update(id, protected=False)
            images.delete(id)

        requests = (
            delete,
            delete,
            add_location,
            lambda: images.update(id, name=NAME, kernel_id=NAME),
            lambda: images.update(id, protected=rng.random() < 0.5),
            lambda: images.update(id, **self._placement(rng)),
            lambda: images.update(id, **self._placement(rng)),
            lambda: images.upload(id, data),
            lambda: images.download(id),
            lambda: images.create(data, name=NAME, **self._placement(rng)),
            lambda: run('trash', rng.choice(('restore', 'purge')), id),
            lambda: run('prefetch', id, '--sites', self._any_site(rng)),
            lambda: run('image', 'evict', id),
            lambda: run('site', 'drain', '--no-wait'),
        )
        self._attack(image, lambda: rng.choice(requests)())

    def send_messages(self, image, rng):
        """Send requests of any route to any nodes."""

        def send():
            path = rng.choice([*sorted(messages.PEER_ROUTES), *_FAVOURITES])
            target = rng.choice(self._ledger.honest)
            body = framing.pack(self._messages(image, rng)[path])
            _, response = self._node.post(target, path, body)
            route = messages.PEER_ROUTES[path]
            self._ledger.require(
                route.pool is not messages.PeerPool.DATA
                or len(response) < _DATA_BYTES
                or image.zone in (None, self._ledger.zones[self._site]),
                'P7: data stays in its zone',
                (path, image),
            )

        self._attack(image, send, 4 * _MOVES_PER_STEP)

    def report_false_replicas(self, image, rng):
        """Claim a replica, and assign the image's shards to this site."""
        node, count = self._node, len(image.chunks) or 1
        report = Replica(
            image.id, self._site, node.name, image.manifest.hex(), count, count
        )
        decision = {
            'sites': sorted({self._site, self._any_site(rng)}),
            'why': NAME,
            'each': 1,
        }

        def report_replica():
            self._write(
                'holding',
                report_id(image.id, node.name),
                {'holding': report.to_document()},
            )
            if rng.random() < 0.5:
                self._write('placement', image.id, {'decision': decision})

        self._attack(image, report_replica, 1)

    def forge_records(self, image, rng):
        """Sign any change in the name of any site, or replay old versions."""

        def forge():
            if self._old_records[image.id]:
                forged = self._forge(
                    rng.choice(self._old_records[image.id][-3:]), rng
                )
                self._forgeries.append(codec.encode(forged))

        self._attack(image, forge)
        for target in self._ledger.honest:
            with contextlib.suppress(*_REFUSALS):
                self._node.post(target, messages.NOTIFY.path, framing.pack({}))

    def _attack(self, image, move, count=_MOVES_PER_STEP):
        # glance-api may have restarted since the last step.
        self._node.records._signatures.check_write = lambda *_, **__: None
        self._note_rights(image)
        for _ in range(count):
            self._remember(image)
            with contextlib.suppress(*_REFUSALS):
                move()

    def _note_rights(self, image):
        """Note what the threat model lets an edge site do to an image."""
        shown = [shown_at(node, image) for node in self._ledger.honest]
        if not all(shown):
            # The thief can claim to have created the image.
            image.is_uncertain, image.zone = True, None
        if image.is_always_protected:
            return
        # Anyone may upload to a queued image.
        image.is_uncertain |= not all(one.get('hash') for one in shown)
        if image.zone == self._ledger.zones[self._site]:
            image.zone = None  # A site that may read the data can share it.

    def _any_site(self, rng):
        return rng.choice(self._ledger.honest).site

    def _placement(self, rng):
        return rng.choice(
            (
                {'geo_policy': 'local'},
                {'geo_policy': 'on-demand'},
                {'geo_policy': 'everywhere', 'geo_zones': None},
                {'geo_policy': 'spread', 'geo_replicas': '1'},
                {'geo_policy': 'sites', 'geo_sites': self._site},
                {'geo_zones': self._site},
                {'geo_zones': None},
            )
        )

    def _placement_fields(self, rng):
        placement = self._placement(rng)
        return {f'prop:{name}': prop(placement[name]) for name in placement}

    def _messages(self, image, rng):
        """Return a plausible request for each peer route."""
        vector = self._node.records.replication.vector()
        manifest = image.manifest or bytes(32)
        subject = {'image': image.id}
        data = subject | {'manifest': manifest}
        sites = [self._site, self._any_site(rng)]
        shard = rng.choice((None, [sites, 1]))
        ahead = {name: number + 5 for name, number in vector.items()}
        claimed = rng.choice(({}, vector, ahead))
        return {
            '/v1/hint': {'news': claimed},
            '/v1/records': {
                'vector': claimed,
                'bootstrap': rng.random() < 0.5,
            },
            '/v1/states': {'keys': [f'image/{image.id}']},
            '/v1/digest': {'latest': rng.random() < 0.5},
            '/v1/ranges': {'ranges': {'': bytes(messages._SUMS_BYTES)}},
            '/v1/round': {},
            '/v1/placement': subject
            | {'changes': self._placement_fields(rng)},
            '/v1/home': subject,
            '/v1/standing': {},
            '/v1/leave': {'vector': claimed},
            '/v1/reach': {'sites': sites},
            '/v1/progress': subject,
            '/v1/leases': {'replicas': [[image.id, manifest]], 'shard': shard},
            '/v1/block': data
            | {
                'number': blocks.number_of(blocks.FIRST_CHUNK_LIST, 0),
                # Every image has a first chunk, and some have no more.
                'mask': messages.pack_mask(rng.choice((1, 1, 3))),
                'encoding': rng.choice(('stored', 'auto')),
                'bases': [[image.id, manifest]],
                'relays': rng.randint(0, messages.MAX_RELAYS),
            },
        }

    def _write(self, kind, id, changes):
        self._node.api.program.run(
            self._node.records.update, kind, id, lambda _: changes
        )

    def _remember(self, image):
        records = self._node.records
        if stored := records.get('image', image.id):
            signed = self._node.api.program.run(records.sign, stored)
            self._old_records[image.id].append(signed)

    def _forge(self, original, rng):
        records = self._node.records
        if rng.random() < 0.2:
            kept = [v for v in original.versions if rng.random() < 0.5]
            return versions.derive(original, kept).record
        if rng.random() < 0.15:
            creation = Creation(1, self._site, str(uuid.uuid4()))
            original = Record('image', original.id, creation)
        changes = rng.choice(
            (
                {'name': NAME, 'protected': False},
                {'data': signed_sites.data('b')},
                {'data': {'status': 'queued'}},
                {'home': self._site},
                {'home': self._site} | self._placement_fields(rng),
                self._placement_fields(rng),
                {'deletion': DELETION | {'by': self._any_site(rng)}},
                {'deletion': DELETION, 'purged': True},
                {name: REMOVED for name in original.fields if ':' in name},
                {'loc:9': location('geo://stolen')},
            )
        )
        # Other sites reject a write that is not in the sender's vector.
        self._write('site', self._site, {})
        vector = records.replication.vector()
        writer = records.replication.incarnation
        if rng.random() < 0.25:
            writer = rng.choice(sorted(vector))
        hlc = rng.choice((1, records.clock.next()))
        state = record.write(original, writer, hlc, changes, vector[writer])
        forger = signed_sites.Thief(None, records.keys)
        return rng.choice([*forger.forgeries(state)])

    def _add_forgeries(self, body):
        frames, last = members.frames_in(body)
        return members.frames([*frames, *self._forgeries], last)


def _grant_all(body):
    results = framing.unpack(body)['results']
    return framing.pack({'results': [True for _ in results]})
