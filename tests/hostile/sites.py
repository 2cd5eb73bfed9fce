# SPDX-License-Identifier: Apache-2.0
"""Sites whose server has given limits."""

from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.listeners import serve_peers
from tests.support import agents


class Site(agents.Site):
    """A site whose agent serves within given limits."""

    limits = Limits()

    def connect(self, peers):
        super().connect(peers)
        # Whoever is hostile here is let in, and has no agent.
        self.agent.contacts.admission.named.add('nantes')

    def serve(self, port=0, timeout=5.0):
        self.application = lambda *a: self.agent.peer_server(*a)
        self.serving = serve_peers(
            self.application,
            ('127.0.0.1', port),
            self.credentials.server,
            timeout,
            self.limits,
            self.agent and self.agent.contacts.admission,
        )
        self.port = self.serving.address[1]

    def refused(self, who):
        """Return why somebody was refused or cut off."""
        return {
            found['reason']
            for found in self.serving.state()['rejected']
            if found['client'] == who
        }
