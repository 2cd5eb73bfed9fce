# SPDX-License-Identifier: Apache-2.0
"""Compares each node's health with the truth, while the faults persist.

The truth comes from the cut links, the running processes, the disks and the
ledger, and never from an agent. To check a further question, add a method to
``HealthCheck._truths``.
"""

from glance_geo.core import health
from glance_geo.core.health import Question
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.vectors import count_writes_ahead
from glance_geo.core.roles import Role
from glance_geo.core.topology import incarnation_site
from tests.model.ledger import retired_at

DETECTION_SECONDS = 300
"""The delay that the manual states, for a fault and for its end."""
_SAMPLES = 5
_PROBE_SECONDS = 15


class HealthCheck:
    """Requires that each answer is good exactly when the truth is."""

    def __init__(self, cloud, ledger):
        self._cloud, self._ledger = cloud, ledger
        self._running = [n for n in cloud if n.agent and not n.is_suspended]
        self._sites = {node.site for node in cloud}
        # Each returns True (good), False (bad), or None if the node cannot
        # know, so that either answer is right.
        self._truths = {
            Question.WRITABLE: self._can_write,
            Question.READABLE: self._can_read,
            Question.REPLICATING: self._replicates,
        }

    def run(self):
        """Let the detection delay pass, and check each unchanged truth."""
        # A thief's reports are false, and a retired site is shut out.
        if self._ledger.has_thief or any(
            self._sites & retired_at(node) for node in self._running
        ):
            return
        for node in self._cloud:
            node.clock_error = 0  # A wrong clock would reject certificates.
        stable = self._sample()
        if (
            not self._cloud.cuts
            and self._running == [*self._cloud]
            and all(truth is not False for *_, truth in stable)
        ):
            return  # The checks after healing cover a cloud without faults.
        for _ in range(_SAMPLES):
            self._cloud.sleep(DETECTION_SECONDS / _SAMPLES)
            stable &= self._sample()
        for node in self._running:
            answers = health.answer_questions(node.status())
            result = node.attempt('check')
            for question in self._truths:
                details = node, question.value, result.output['summary']
                self._ledger.require(
                    (node, question, False) not in stable
                    or (answers[question] and result.status),
                    'P9: health reports a bad answer',
                    details,
                )
                self._ledger.require(
                    (node, question, True) not in stable
                    or not answers[question],
                    'P9: health raises no false alarm',
                    details,
                )

    def check_writes(self, broken=None):
        """Require that only a node without its chunk disk cannot write to it.

        :param broken: the node whose disk is not mounted
        """
        self._cloud.sleep(_PROBE_SECONDS)
        for node in self._running:
            if self._can_write(node):
                found = health.answer_questions(node.status())[
                    Question.WRITABLE
                ]
                self._ledger.require(
                    any(each.disables for each in found) == (node is broken),
                    'P9: health tells whether a node can write',
                    (node, found),
                )

    def _sample(self):
        return {
            (node, question, truth(node))
            for node in self._running
            for question, truth in self._truths.items()
        }

    # -- links ------------------------------------------------------------
    def _called_by(self, sites):
        """Return the running sites that one of some sites can call."""
        return {
            node.site
            for node in self._running
            if any((site, node.site) not in self._cloud.cuts for site in sites)
        }

    def _reached_by(self, node):
        """Return the sites within reach, through up to two core sites."""
        cores = {n.site for n in self._running if n.role is Role.CORE}
        sites = self._called_by({node.site})
        for _ in range(2):
            sites |= self._called_by(sites & cores)
        return sites

    # -- the questions ----------------------------------------------------
    def _can_write(self, node):
        replication = node.records.replication
        if replication.stale_reason and not replication.is_resumed:
            return False
        if node.site in retired_at(node):
            return False
        # A full chunk store still accepts metadata writes.
        return None if node.api.program.conf.geo.geo_store_size_limit else True

    def _can_read(self, node):
        by_id = {image.id: image for image in self._ledger}
        infos = map(read_image_info, node.records.list('image'))
        truths = {
            self._is_readable(node, info, by_id.get(info.image))
            for info in infos
            if info.ready
        }
        return False if False in truths else None if None in truths else True

    def _is_readable(self, node, info, image):
        called, reached = self._called_by({node.site}), self._reached_by(node)
        # A core site relays only the images that it may store.
        is_restricted = 'geo_zones' in info.properties or info.properties.get(
            'geo_policy'
        ) in ('local', 'sites')
        sources = called if is_restricted else reached
        if any(n.site in sources and n.has(info.image) for n in self._running):
            return True
        if image is None or info.manifests != [image.manifest]:
            return None
        # A stopped node behind a core site cannot be probed.
        nodes = [
            other
            for other in self._cloud
            if other.site in reached
            and (other in self._running or other.site not in called)
        ]
        is_known = all(other in self._running for other in nodes)
        return False if is_known and not image.is_stored_at(nodes) else None

    def _replicates(self, node):
        vectors = {n.site: n.records.replication.vector() for n in self._cloud}
        local = vectors[node.site]
        own = {
            w: n for w, n in local.items() if incarnation_site(w) == node.site
        }
        if any(
            count_writes_ahead(own, vectors[site])
            or count_writes_ahead(vectors[site], local)
            for site in self._called_by({node.site})
            if not self._is_stale(site)
        ):
            return False
        removed = {name for name in self._ledger.removed if '/' not in name}
        members = (self._sites | removed) - retired_at(node)
        if members - self._reached_by(node):
            # Only a site's leader contacts all other sites.
            is_leader = node.status().nodes[node.name].state == 'leader'
            return False if is_leader else None
        is_synced = not any(
            count_writes_ahead(own, vector)
            or count_writes_ahead(vector, local)
            or self._is_stale(site)
            for site, vector in vectors.items()
        )
        return is_synced or None

    def _is_stale(self, site):
        """Return True if a site serves no records, because it was restored."""
        nodes = [node for node in self._cloud if node.site == site]
        return any(node.records.replication.stale_reason for node in nodes)
