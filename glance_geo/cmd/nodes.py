# SPDX-License-Identifier: Apache-2.0
"""Commands that list and remove the nodes of this site."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import confirmation, output
from glance_geo.operations import nodes


class NodeList(output.Lister):
    """List the nodes of this site.

    A node is a host that runs glance-api and an agent. Its state is "leader",
    "running", "down" or "unknown". The leader is the running node that does
    the work that is needed only once for the site.
    """

    examples = ('node list',)
    empty_message = 'No nodes are registered at this site.'

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return (
            ('Node', 'State', 'Address'),
            map(dataclasses.astuple, nodes.list_nodes(agent)),
        )


class NodeRemove(confirmation.DestructiveCommand):
    """Permanently remove a node from this site.

    Use this command for a node that will not return. Its replicas are treated
    as lost. If the node may have the only replica of any image, the command
    lists those images and fails unless you give --force. Replicas at nodes
    that do not respond, and at other sites that are draining, do not count.
    """

    examples = ('node remove paris/b',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            'node',
            metavar='NODE',
            help='Node to remove, as SITE/NODE; "node list" shows the names',
        )
        parser.add_argument(
            '--force',
            action='store_true',
            help='Remove the node even if it has image data that no other '
            'node has. That data is lost.',
        )

    def describe_effect(self, parsed_args):
        return (
            f'This permanently removes node {parsed_args.node}, and treats '
            'its replicas as lost.'
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        lost_replicas = nodes.remove(
            metadata.records(conf),
            local.local_agent(conf),
            parsed_args.node,
            parsed_args.force,
            local.reachable_nodes(conf),
        )
        return ('Node', 'State', 'Lost Images'), (
            parsed_args.node,
            'removed',
            [replica.image for replica in lost_replicas],
        )
