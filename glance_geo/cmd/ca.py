# SPDX-License-Identifier: Apache-2.0
"""Commands on the authority of sites, and on what a new site needs."""

from pathlib import Path

from glance_geo.cmd import keys, output
from glance_geo.operations import certificates

_MOVE = (
    'Move the folder to the node; let the user that runs glance-api and the '
    'agent read it.'
)


class CAInit(output.ShowOne):
    """Make the authority that signs the sites' certificates.

    Keep its folder where only you can read it; sites never need it.
    """

    examples = (
        'ca init --dir ~/glance-geo-ca',
        'ca init --dir ~/new-ca --replaces ~/glance-geo-ca',
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--dir',
            required=True,
            metavar='DIR',
            help='folder to make (ca.key, ca.crt, location.keys)',
        )
        parser.add_argument(
            '--replaces',
            metavar='DIR',
            help='the folder of an authority that gives way '
            'to this one: until "ca finish" sites trust '
            'both',
        )
        return parser

    def take_action(self, parsed_args):
        replaces = parsed_args.replaces
        made = certificates.create_authority(
            Path(parsed_args.dir), replaces and Path(replaces)
        )
        self.say(
            f'Keep ca.key private; it signs with "glance-geo site init '
            f'--ca-dir {made.path}".'
        )
        return ('folder', 'files'), (str(made.path), made.files)


class SiteInit(output.ShowOne):
    """Make a node's key and certificate, signed by the authority."""

    examples = (
        'site init paris --ca-dir ca --dir keys --address paris.example.org',
    )

    def get_parser(self, prog_name):
        parser = keys.days_of(super().get_parser(prog_name))
        parser.add_argument('site', help='name of the site')
        parser.add_argument(
            '--node', help="name of the node (default: the site's name)"
        )
        parser.add_argument(
            '--ca-dir',
            required=True,
            metavar='DIR',
            help='the folder that "ca init" made',
        )
        parser.add_argument(
            '--dir',
            default='/etc/glance-geo',
            metavar='DIR',
            help='where to put the files (default: %(default)s)',
        )
        parser.add_argument(
            '--address',
            action='append',
            required=True,
            metavar='HOST',
            help='host name or IP address at '
            'which other sites reach the agent (repeatable)',
        )
        parser.add_argument(
            '--overwrite',
            action='store_true',
            help='replace keys that are there',
        )
        return parser

    def take_action(self, parsed_args):
        made = certificates.create_node(
            Path(parsed_args.ca_dir),
            Path(parsed_args.dir),
            parsed_args.site,
            parsed_args.node,
            parsed_args.address,
            parsed_args.overwrite,
            parsed_args.days,
        )
        self.say(_MOVE)
        return ('site', 'folder', 'files'), (
            parsed_args.site,
            str(made.path),
            made.files,
        )
