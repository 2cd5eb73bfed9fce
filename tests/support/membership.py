# SPDX-License-Identifier: Apache-2.0
"""Procedures with which operators add sites to a cloud."""

import shutil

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


def invite(cloud, inviter, site, *options):
    """Run ``site invite``, and return the token."""
    return inviter.run(
        *('site', 'invite', site, '--address', '127.0.0.1'),
        *('--ca-dir', cloud.authority, *options),
    )['token']


def new_site(cloud, name):
    """Install a node that has neither keys nor peers."""
    node = cloud.add(name, Role.EDGE, peers='')
    shutil.rmtree(node.keys)
    return node


def join(node, token):
    """Run ``site join``, and return its outcome."""
    return node.attempt(
        'site', 'join', token, '--export', node.data / 'unseen.geo'
    )


def add_by_token(cloud, inviter, site, *options):
    """Invite a site, let it join, start it, and return its node."""
    node = new_site(cloud, site)
    assert join(node, invite(cloud, inviter, site, *options)).status == 0
    node.start()
    return node


def reachable(node):
    """Return the names of the sites that a node's agent reaches."""
    return {peer.site for peer in node.status().peers if peer.reachable}
