# SPDX-License-Identifier: Apache-2.0
"""Commands that list, renew and revoke the certificates of sites."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import agent, metadata
from glance_geo.cmd import confirmation, output
from glance_geo.cmd.arguments import add_site_argument
from glance_geo.core import errors, site_names
from glance_geo.core.roles import Role
from glance_geo.operations import certificates
from glance_geo.operations.certificate_states import State

_COLUMNS = (
    'Site',
    'Node',
    'State',
    'Days Left',
    'Expires At',
    'Signed By',
    'Addresses',
    'Role',
)


def load_states(app, ca_dir):
    """Return the ``CertificateStates`` of a CA, as far as this host knows."""
    try:
        conf = app.configuration(with_glance=False)
    except errors.ConfigurationInvalid:
        return certificates.load_states(ca_dir, [])
    return certificates.load_states(ca_dir, metadata.sites_of_ca(conf, ca_dir))


def add_ca_dir_argument(parser):
    """Add the required ``--ca-dir``, the certificate authority's directory."""
    parser.add_argument(
        '--ca-dir',
        required=True,
        metavar='DIR',
        help='Directory of the certificate authority, as created by "ca init"',
    )


def add_days_argument(parser):
    """Add ``--days``, the validity period of a new certificate."""
    parser.add_argument(
        '--days',
        type=int,
        default=certificates.DAYS,
        metavar='N',
        help='Days until the new certificate expires (default: %(default)s)',
    )


def add_role_argument(parser, default):
    """Add ``--role``. ``default`` describes the default for ``--help``."""
    parser.add_argument(
        '--role',
        type=Role,
        choices=list(Role),
        help='Role of the site. Only core sites can administer the cloud '
        f'(default: {default}).',
    )


class KeysList(output.Lister):
    """List the issued certificates and their expiry dates.

    The command reads the directory of the certificate authority (CA), and does
    not contact the sites. The certificate that expires first is listed first.

    The state is valid, expired, revoked, retired (the site), or unused (the
    site does not list the node). The state is unknown if this host is not a
    node of the cloud, or if the site has never started.
    """

    examples = ('keys list --ca-dir ~/glance-geo-ca',)
    empty_message = 'The CA has issued no certificates.'

    def add_arguments(self, parser):
        add_ca_dir_argument(parser)

    def take_action(self, parsed_args):
        ca_dir = Path(parsed_args.ca_dir)
        issued = certificates.list_certificates(
            ca_dir, load_states(self.app, ca_dir)
        )
        return _COLUMNS, map(dataclasses.astuple, issued)


class KeysRenew(output.Lister):
    """Create new keys and certificates for existing sites.

    The new certificates have the same names and addresses as the old ones,
    which are recorded in the directory of the certificate authority (CA). The
    files of each site are written to a separate directory. Copy site.key and
    site.crt to the site. Its agent loads them within a minute.

    Retired sites and removed nodes get no keys, if this host is a node of the
    cloud. A revoked certificate is renewed only if you name its site.

    To change the role of a site, give --role, install the files on all of its
    nodes, and then run "glance-geo keys revoke" at a core site.
    """

    examples = ('keys renew --ca-dir ~/glance-geo-ca --dir ./renewed paris',)
    empty_message = 'No certificates were renewed.'

    def add_arguments(self, parser):
        add_ca_dir_argument(parser)
        add_days_argument(parser)
        add_role_argument(
            parser, 'the role that the CA last issued to the site, or edge'
        )
        parser.add_argument(
            'site',
            nargs='*',
            metavar='SITE',
            type=site_names.parse,
            help='Name of a site whose certificates to renew',
        )
        parser.add_argument(
            '--expiring-within',
            type=int,
            metavar='DAYS',
            help='Renew all certificates that expire within this many days',
        )
        parser.add_argument(
            '--all',
            action='store_true',
            help='Renew all certificates that are in use',
        )
        parser.add_argument(
            '--certificate',
            action='append',
            default=[],
            metavar='FILE',
            help='Renew the certificate in this site.crt file, which the CA '
            'has not recorded; can be given more than once',
        )
        parser.add_argument(
            '--dir',
            required=True,
            metavar='DIR',
            help='Directory in which to create a subdirectory with the new '
            'files of each site',
        )

    def take_action(self, parsed_args):
        if parsed_args.role and (
            parsed_args.all or parsed_args.expiring_within is not None
        ):
            raise errors.ConfigurationInvalid(
                '--role cannot be combined with --all or --expiring-within: '
                'name the sites whose role to change'
            )
        ca_dir = Path(parsed_args.ca_dir)
        states = load_states(self.app, ca_dir)
        selected, skipped = certificates.select_for_renewal(
            ca_dir,
            states,
            parsed_args.site,
            [Path(path) for path in parsed_args.certificate],
            parsed_args.expiring_within,
            parsed_args.all,
        )
        renewed = certificates.renew(
            ca_dir,
            states,
            selected,
            Path(parsed_args.dir),
            parsed_args.days,
            parsed_args.role,
        )
        for label, state in skipped.items():
            self.report(f'Skipped {label} ({state}).')
        if any(each.state == State.UNKNOWN for each, _ in renewed):
            self.report(
                'Warning: this host cannot tell whether a site with the state '
                'unknown is retired. Check with "glance-geo site list" at a '
                'node, and delete the new keys of retired sites.'
            )
        return (*_COLUMNS, 'Directory'), [
            (*dataclasses.astuple(certificate), str(directory))
            for certificate, directory in renewed
        ]


class KeysRevoke(confirmation.DestructiveCommand):
    """Revoke the previous certificates of a site.

    Use this command if the keys of a site may have been stolen. First install
    new keys at that site, and then run the command at a core site. All sites
    then reject the certificates that are older than the site's current
    certificate. The command also completes a change of the site's role.
    """

    examples = ('keys revoke lyon',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        add_site_argument(
            parser, 'Name of the site whose previous certificates to revoke'
        )

    def describe_effect(self, parsed_args):
        return (
            'This permanently revokes the previous certificates of site '
            f'{parsed_args.site}.'
        )

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        records = metadata.records(conf)
        certificates.check_can_revoke(records)
        cutoff = certificates.revoke(records, agent.certificate(conf, site))
        return ('Site', 'Revoked Before'), (site, cutoff)


class CAFinish(confirmation.DestructiveCommand):
    """Finish the replacement of a certificate authority (CA).

    The command removes the old CA from the file ca.crt of the new CA. When all
    sites have certificates of the new CA, copy that file to every site.
    Records that were signed under the old CA stay valid.
    """

    examples = ('ca finish --ca-dir ~/new-ca',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        add_ca_dir_argument(parser)
        parser.add_argument(
            '--force',
            action='store_true',
            help='Remove the old CA even if some sites still use its '
            'certificates. Those sites will be rejected.',
        )

    def describe_effect(self, parsed_args):
        return (
            'Sites that receive the new ca.crt will reject all certificates'
            ' of the old CA.'
        )

    def take_action(self, parsed_args):
        ca_dir = Path(parsed_args.ca_dir)
        path = certificates.finish_ca_rotation(
            ca_dir, load_states(self.app, ca_dir), parsed_args.force
        )
        return ('File',), (str(path),)
