# SPDX-License-Identifier: Apache-2.0
"""Commands on this site's node of IPFS."""

import dataclasses
import os
from pathlib import Path

from glance_geo.assembly import ipfs, local
from glance_geo.cmd import output
from glance_geo.operations import ipfs as operations
from glance_geo.operations import ipfs_setup

_RESTART = 'A node that runs reads its configuration when it is started again.'


class IPFSInit(output.ShowOne):
    """Make, or change, a Kubo that talks to this operator's sites only.

    Run it at each site with the same swarm key; then again with a --peer for
    each other site. It prints what to pass to the others, and how to start
    the node.
    """

    examples = ('ipfs init --repo /var/lib/ipfs --new-swarm-key',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--repo',
            metavar='DIR',
            default=os.environ.get('IPFS_PATH', '/var/lib/ipfs'),
            help='folder of the node (default: %(default)s)',
        )
        parser.add_argument(
            '--swarm-key',
            metavar='FILE',
            help='key of the '
            'private network, the same at every site; '
            'copied into the folder',
        )
        parser.add_argument(
            '--new-swarm-key',
            action='store_true',
            help='make a key; print where it is',
        )
        parser.add_argument(
            '--api',
            metavar='MULTIADDR',
            help='where the RPC is (default: as it is, or '
            '/ip4/127.0.0.1/tcp/5001)',
        )
        parser.add_argument(
            '--listen',
            metavar='MULTIADDR',
            action='append',
            help='where other nodes reach this one; may be '
            'repeated (default: as it is, or '
            '/ip4/0.0.0.0/tcp/4001)',
        )
        parser.add_argument(
            '--announce',
            metavar='MULTIADDR',
            action='append',
            help='what other nodes are told '
            'instead; "none": nothing, they know what their '
            'own --peer says',
        )
        parser.add_argument(
            '--peer',
            metavar='MULTIADDR',
            action='append',
            default=[],
            help="another site's node, as "
            '/ip4/…/tcp/…/p2p/<id>; may be repeated, and '
            'added later',
        )
        parser.add_argument(
            '--auth-file',
            metavar='FILE',
            help='for ipfs_auth_file: the secret that the '
            'RPC wants from then on; made if it is not '
            'there',
        )
        parser.add_argument(
            '--storage-max',
            metavar='SIZE',
            help='what the repository may take, such as '
            "500GB (default: Kubo's own, 10GB)",
        )
        parser.add_argument(
            '--ipfs',
            metavar='PATH',
            help='the program (default: ipfs in $PATH)',
        )
        return parser

    def take_action(self, parsed_args):
        made = ipfs_setup.make_private(_wanted(parsed_args))
        if not made.is_new:
            self.say(_RESTART)
        return zip(
            ('peer_id', made.peer_id),
            ('peers', made.peers),
            ('listen', made.listen),
            ('repo', str(made.repo)),
            ('swarm_key', str(made.swarm_key)),
            ('ipfs_api', made.ipfs_api),
            ('start', made.start),
            strict=True,
        )


def _wanted(parsed_args):
    """Return the settings that the arguments give."""

    def path(text):
        return Path(text) if text else None

    announce = parsed_args.announce
    return ipfs_setup.Wanted(
        Path(parsed_args.repo).absolute(),
        parsed_args.ipfs,
        path(parsed_args.swarm_key),
        parsed_args.new_swarm_key,
        parsed_args.api,
        parsed_args.listen,
        [] if announce == ['none'] else announce,
        parsed_args.peer,
        path(parsed_args.auth_file),
        parsed_args.storage_max,
    )


class IPFSShow(output.Lister):
    """Show what this site keeps at its node of IPFS, and for which image."""

    examples = ('ipfs show',)

    def take_action(self, parsed_args):
        stores = ipfs.stores(self.app.configuration())
        return (
            ('Store', 'Image', 'CID', 'Why', 'Pinned', 'Deletion asked'),
            map(dataclasses.astuple, operations.kept(stores)),
        )


class IPFSCollect(output.Lister):
    """Let this site's node of IPFS remove what is not pinned, now.

    What no image refers to any more is unpinned before, if the agent runs.
    """

    examples = ('ipfs gc',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        stores = ipfs.stores(conf)
        silent = operations.unpin(local.local_agent(conf))
        if silent:
            self.say(f'{silent}: nothing was unpinned')
        return (
            ('Node', 'Blocks removed', 'Bytes freed'),
            map(dataclasses.astuple, operations.collect(stores)),
        )
