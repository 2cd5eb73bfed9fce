# SPDX-License-Identifier: Apache-2.0
"""Commands that create the certificate authority and a node's certificate."""

from pathlib import Path

from glance_geo.cmd import confirmation, keys, output
from glance_geo.core import site_names
from glance_geo.operations import certificates


class CAInit(output.ShowOne):
    """Create the certificate authority (CA) for the sites.

    The CA signs the certificates with which the sites authenticate each other.
    Keep its directory where only you can read it. The sites do not need the
    directory to run.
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
            help='Directory to create for the files of the CA: ca.key, ca.crt '
            'and location.keys',
        )
        parser.add_argument(
            '--replaces',
            metavar='DIR',
            help='Directory of an old CA that the new CA replaces. Sites '
            'trust both CAs until you run "ca finish".',
        )
        return parser

    def take_action(self, parsed_args):
        old_ca_dir = parsed_args.replaces
        created = certificates.create_ca(
            Path(parsed_args.dir), old_ca_dir and Path(old_ca_dir)
        )
        self.report(
            f'Keep ca.key private. To create the certificate of a site, run '
            f'"glance-geo site init --ca-dir {created.path}".'
        )
        return ('Directory', 'Files'), (str(created.path), created.files)


class SiteInit(confirmation.DestructiveCommand):
    """Create the private key and certificate of a node.

    Run this command on the machine that has the directory of the certificate
    authority (CA), once for each node. Then move the new files to the node.
    """

    examples = (
        'site init paris --ca-dir ca --dir keys --address paris.example.org',
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'site',
            metavar='SITE',
            type=site_names.parse,
            help='Name of the site that the node belongs to',
        )
        parser.add_argument(
            '--node', help='Name of the node (default: the name of the site)'
        )
        keys.add_ca_dir_argument(parser)
        keys.add_days_argument(parser)
        keys.add_role_argument(
            parser,
            'the role that the CA last issued to the site; otherwise core '
            'for the first site of the CA, and edge for all others',
        )
        parser.add_argument(
            '--dir',
            default='/etc/glance-geo',
            metavar='DIR',
            help='Directory to write the key and certificate files to '
            '(default: %(default)s)',
        )
        parser.add_argument(
            '--address',
            action='append',
            required=True,
            metavar='HOST',
            help='Host name or IP address at which other sites reach the '
            'agent of the node; can be given more than once',
        )
        parser.add_argument(
            '--overwrite',
            action='store_true',
            help='Replace existing key files in the output directory',
        )
        return parser

    def describe_effect(self, parsed_args):
        if not parsed_args.overwrite:
            return None
        return f'This replaces any keys in {parsed_args.dir}.'

    def take_action(self, parsed_args):
        created = certificates.create_node(
            Path(parsed_args.ca_dir),
            Path(parsed_args.dir),
            parsed_args.site,
            parsed_args.node,
            parsed_args.address,
            parsed_args.overwrite,
            parsed_args.days,
            parsed_args.role,
        )
        self.report(
            'Move the directory to the node, and make it readable by the user '
            'that runs glance-api and the agent.'
        )
        return ('Site', 'Role', 'Directory', 'Files'), (
            parsed_args.site,
            str(created.role),
            str(created.path),
            created.files,
        )
