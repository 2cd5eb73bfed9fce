# SPDX-License-Identifier: Apache-2.0
"""Commands that set up, inspect and clean up this site's IPFS node."""

import dataclasses
import os
from pathlib import Path

from glance_geo.assembly import ipfs, local
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.operations import ipfs as operations
from glance_geo.operations import ipfs_setup


class IPFSInit(output.ShowOne):
    """Configure a Kubo node for a private IPFS network.

    The node connects only to your own sites. Run the command at each site with
    the same swarm key. Then run it again with a --peer for each other site.
    The output shows the addresses to pass to the other sites, and the command
    that starts the node.
    """

    examples = ('ipfs init --repo /var/lib/ipfs --new-swarm-key',)

    def add_arguments(self, parser):
        parser.add_argument(
            '--repo',
            metavar='DIR',
            default=os.environ.get('IPFS_PATH', '/var/lib/ipfs'),
            help='Directory of the Kubo repository to create or change '
            '(default: %(default)s)',
        )
        parser.add_argument(
            '--swarm-key',
            metavar='FILE',
            help='File with the key of the private network, which must be the '
            'same at every site. The key is copied into the repository.',
        )
        parser.add_argument(
            '--new-swarm-key',
            action='store_true',
            help='Generate the key for a new private network, and print the '
            'path of the key file',
        )
        parser.add_argument(
            '--api',
            metavar='MULTIADDR',
            help="Address on which Kubo's RPC API listens (default: the "
            'current setting, or /ip4/127.0.0.1/tcp/5001)',
        )
        parser.add_argument(
            '--listen',
            metavar='MULTIADDR',
            action='append',
            help='Address on which Kubo accepts connections from other nodes; '
            'can be given more than once (default: the current setting, or '
            '/ip4/0.0.0.0/tcp/4001)',
        )
        parser.add_argument(
            '--announce',
            metavar='MULTIADDR',
            action='append',
            help='Address to advertise to other nodes instead of the listen '
            'addresses; can be given more than once. With "none", other nodes '
            'use only the address in their own --peer option.',
        )
        parser.add_argument(
            '--peer',
            metavar='MULTIADDR',
            action='append',
            default=[],
            help="Address of another site's IPFS node, as "
            '/ip4/ADDRESS/tcp/PORT/p2p/ID; can be given more than once. Peers '
            'that are already configured are kept.',
        )
        parser.add_argument(
            '--auth-file',
            metavar='FILE',
            help="File with the secret that Kubo's RPC API will require. The "
            'file is created if it does not exist. Set the option '
            'ipfs_auth_file to the same path.',
        )
        parser.add_argument(
            '--storage-max',
            metavar='SIZE',
            help='Maximum size of the Kubo repository, such as 500GB '
            "(default: Kubo's default of 10GB)",
        )
        parser.add_argument(
            '--ipfs',
            metavar='PATH',
            help='Path of the Kubo executable (default: ipfs in $PATH)',
        )

    def take_action(self, parsed_args):
        node = ipfs_setup.make_private(_make_settings(parsed_args))
        if not node.is_new:
            self.report(
                'If the IPFS node is running, restart it to apply the changes.'
            )
        return zip(
            ('Peer ID', node.peer_id),
            ('Peers', node.peers),
            ('Listen', node.listen),
            ('Repo', str(node.repo)),
            ('Swarm Key', str(node.swarm_key)),
            ('IPFS API', node.ipfs_api),
            (Column('Start Command', 'start'), node.start),
            strict=True,
        )


def _make_settings(parsed_args):
    """Return the Kubo settings that the arguments specify."""

    def to_path(text):
        return Path(text) if text else None

    announce = parsed_args.announce
    return ipfs_setup.KuboSettings(
        Path(parsed_args.repo).absolute(),
        parsed_args.ipfs,
        to_path(parsed_args.swarm_key),
        parsed_args.new_swarm_key,
        parsed_args.api,
        parsed_args.listen,
        [] if announce == ['none'] else announce,
        parsed_args.peer,
        to_path(parsed_args.auth_file),
        parsed_args.storage_max,
    )


class IPFSShow(output.Lister):
    """List the image files on this site's IPFS node.

    Each row shows the content identifier (CID) of a file, the image that it
    belongs to, and the reason why the node keeps it. A pinned file is stored
    completely and is protected from garbage collection.
    """

    examples = ('ipfs show',)
    empty_message = 'The IPFS node keeps no image files.'

    def take_action(self, parsed_args):
        store = ipfs.store_node(self.app.configuration())
        return (
            ('Store', 'Image', 'CID', 'Reason', 'Pinned', 'Unpin Requested'),
            map(dataclasses.astuple, operations.list_pins(store)),
        )


class IPFSGC(output.Lister):
    """Remove unpinned blocks from this site's IPFS node.

    If the agent is running, it first unpins the files that no image refers to
    any more. The command then runs Kubo's garbage collection.
    """

    examples = ('ipfs gc',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        node = ipfs.store_node(conf).node
        agent_error = operations.unpin(local.local_agent(conf))
        if agent_error:
            self.report(f'{agent_error}: nothing was unpinned')
        return (
            (
                'Node',
                'Blocks Removed',
                Column('Freed', 'freed_bytes', cells.size),
            ),
            [dataclasses.astuple(operations.collect_garbage(node))],
        )
