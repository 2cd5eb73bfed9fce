# SPDX-License-Identifier: Apache-2.0
"""Procedures with which operators add sites to a cloud."""

from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.roles import Role


def readmit(cloud, node, at):
    """Admit a retired site, stop it and renew its keys, for a bootstrap."""
    at.run('site', 'admit', node.site)
    node.stop()
    cloud.sleep(1)  # The new keys must be younger than the revocation.
    node.renew_keys()


def bootstrap(node, source):
    """Run ``site bootstrap``, and return its outcome."""
    return node.attempt(
        *('site', 'bootstrap', '--from', source.site),
        *('--export', node.data / 'unseen.geo'),
    )


def list_peer(core, node):
    """Add a site to ``peers`` at a core site, and restart the agent there."""
    listed = core.agent_program.conf.glance_geo.peers
    core.restart(peers=','.join([*listed, f'{node.site}@{node.address}']))


def add_site(cloud, core, site, role=Role.EDGE):
    """Add a site that lists only one core site; return its running node."""
    node = cloud.add(site, role, peers=f'{core.site}@{core.address}')
    list_peer(core, node)
    node.start()
    return node


def reachable(node):
    """Return the names of the sites that a node's agent reaches."""
    return {peer.site for peer in node.status().peers if peer.reachable}


def site_record(name, peers, retired=False):
    """Return the site record that a site publishes."""
    fields = {'site': {'role': 'core', 'peers': sorted(peers)}}
    if retired:
        fields['retired'] = {'by': name}
    return Record(
        'site',
        name,
        context={'x.1': 1},
        fields={
            field: {('x.1', 1): Sibling(1, data)}
            for field, data in fields.items()
        },
    )
