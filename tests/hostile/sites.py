# SPDX-License-Identifier: Apache-2.0
"""Sites whose peer server has configurable limits."""

from glance_geo.replication.api.listeners import serve_peers
from glance_geo.replication.rpc.limits import Limits
from tests.support import agents


class Site(agents.Site):
    """A site whose peer server enforces ``limits``."""

    limits = Limits()

    def connect(self, peers):
        super().connect(peers)
        # The hostile site is a trusted member without an agent.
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

    def refused(self, client):
        """Return the reasons for which a client was rejected or
        disconnected.
        """
        return {
            rejection.reason
            for rejection in self.serving.state().rejected
            if rejection.client == client
        }
