# SPDX-License-Identifier: Apache-2.0
"""Commands that create and back up the CA, and create a node's certificate."""

from pathlib import Path

from glance_geo.cmd import confirmation, keys, output
from glance_geo.cmd.arguments import add_site_argument
from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.operations import certificates


def _local_ca_file(app):
    """Return this host's option ``ca_file``; None without a configuration."""
    try:
        conf = app.configuration(with_glance=False)
    except errors.ConfigurationInvalid:
        return None
    return conf[options.GROUP].ca_file


class CAInit(output.ShowOne):
    """Create the certificate authority (CA) for the sites.

    The CA signs the certificates with which the sites authenticate each other.
    Keep its directory where only you can read it. The sites do not need the
    directory to run. If this host is also a node, "glance-geo check" warns
    until you run "glance-geo ca backup".
    """

    examples = (
        'ca init --dir ~/glance-geo-ca',
        'ca init --dir ~/new-ca --replaces ~/glance-geo-ca',
        'ca init --dir ~/new-ca --replaces /etc/glance-geo',
    )

    def add_arguments(self, parser):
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
            help='Directory of an old CA that the new CA replaces. If the '
            'old CA is lost, give the key directory of a trusted site. Sites '
            'trust both CAs until you run "ca finish".',
        )

    def take_action(self, parsed_args):
        old_ca_dir = parsed_args.replaces
        created = certificates.create_ca(
            Path(parsed_args.dir),
            old_ca_dir and Path(old_ca_dir),
            _local_ca_file(self.app),
        )
        self.report(
            'Keep ca.key private, and back it up with "glance-geo ca backup". '
            'To create the certificate of a site, run '
            f'"glance-geo site init --ca-dir {created.path}".'
        )
        return ('Directory', 'Files'), (str(created.path), created.files)


class CABackup(output.ShowOne):
    """Copy the certificate authority (CA) to a backup disk.

    The copy can be used in place of the CA's directory. It is not encrypted,
    and anyone who can read it can impersonate any site. Run the command again
    after you add a site.
    """

    examples = (
        'ca backup /mnt/backup/glance-geo-ca --ca-dir ~/glance-geo-ca',
    )

    def add_arguments(self, parser):
        parser.add_argument(
            'directory',
            metavar='DIR',
            type=Path,
            help='Directory to create or update, on another file system',
        )
        keys.add_ca_dir_argument(parser)
        parser.add_argument(
            '--same-disk',
            action='store_true',
            help='Accept a directory on the file system of the CA, because '
            'you copy it to another machine yourself',
        )

    def take_action(self, parsed_args):
        copy = certificates.back_up_ca(
            Path(parsed_args.ca_dir),
            parsed_args.directory,
            parsed_args.same_disk,
            _local_ca_file(self.app),
        )
        return ('Directory', 'Files'), (str(copy.path), copy.files)


class SiteInit(confirmation.DestructiveCommand):
    """Create the private key and certificate of a node.

    Run this command on the machine that has the directory of the certificate
    authority (CA), once for each node. Then move the new files to the node.

    To add a new site to the cloud, list a core site in the option [glance_geo]
    peers of the new site. List the new site in the same option at that core
    site, and restart the agent there. glance-api needs no restart.
    """

    examples = (
        'site init paris --ca-dir ca --dir keys --address paris.example.org',
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        add_site_argument(parser, 'Name of the site that the node belongs to')
        parser.add_argument(
            '--node', help='Name of the node (default: the name of the site)'
        )
        keys.add_ca_dir_argument(parser)
        keys.add_days_argument(parser)
        keys.add_role_argument(
            parser,
            'the role that the CA last issued to the site; otherwise core '
            'for the first site of a cloud, and edge for all others',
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

    def describe_effect(self, parsed_args):
        if not parsed_args.overwrite:
            return None
        return f'This replaces any keys in {parsed_args.dir}.'

    def take_action(self, parsed_args):
        ca_dir = Path(parsed_args.ca_dir)
        keys.load_states(self.app, ca_dir).check_member(parsed_args.site)
        created = certificates.create_node(
            ca_dir,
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
