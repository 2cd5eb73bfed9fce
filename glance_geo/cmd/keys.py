# SPDX-License-Identifier: Apache-2.0
"""Commands on the keys and certificates of sites."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import agent, metadata
from glance_geo.cmd import output
from glance_geo.operations import certificates


def authority_of(parser):
    """Let a command say where the authority is."""
    parser.add_argument(
        '--ca-dir',
        required=True,
        metavar='DIR',
        help='the folder that "ca init" made',
    )
    return parser


def days_of(parser):
    """Let a command say for how long a certificate counts."""
    parser.add_argument(
        '--days',
        type=int,
        default=certificates.DAYS,
        metavar='N',
        help='for which the certificate counts (default: %(default)s)',
    )
    return parser


_COLUMNS = ('Site', 'Node', 'Days left', 'Ends', 'Signed by', 'Addresses')


class KeysList(output.Lister):
    """List the certificates that an authority issued, by when they end."""

    examples = ('keys list --ca-dir ~/glance-geo-ca',)

    def get_parser(self, prog_name):
        return authority_of(super().get_parser(prog_name))

    def take_action(self, parsed_args):
        found = certificates.given(Path(parsed_args.ca_dir))
        return _COLUMNS, map(dataclasses.astuple, found)


class KeysRenew(output.Lister):
    """Make new keys and certificates for sites that have some.

    For the same names and addresses, which the authority's folder knows. Each
    site's are put in a folder of its own: copy site.key and site.crt to the
    site, whose agent takes them within a minute.
    """

    examples = ('keys renew --ca-dir ~/glance-geo-ca --dir ./renewed paris',)

    def get_parser(self, prog_name):
        parser = days_of(authority_of(super().get_parser(prog_name)))
        parser.add_argument('site', nargs='*', help='name of the site')
        parser.add_argument(
            '--ending-within',
            type=int,
            metavar='DAYS',
            help='all whose certificates end within so many days',
        )
        parser.add_argument(
            '--all', action='store_true', help='all that the authority knows'
        )
        parser.add_argument(
            '--certificate',
            action='append',
            default=[],
            metavar='FILE',
            help='the site.crt of a site that '
            'the authority has no record of (repeatable)',
        )
        parser.add_argument(
            '--dir',
            required=True,
            metavar='DIR',
            help='where to put a folder for each site',
        )
        return parser

    def take_action(self, parsed_args):
        authority = Path(parsed_args.ca_dir)
        chosen = certificates.choose(
            authority,
            parsed_args.site,
            [Path(path) for path in parsed_args.certificate],
            parsed_args.ending_within,
            parsed_args.all,
        )
        done = certificates.renew(
            authority, chosen, Path(parsed_args.dir), parsed_args.days
        )
        return (*_COLUMNS, 'Folder'), [
            (*dataclasses.astuple(its), str(place)) for its, place in done
        ]


class KeysRevoke(output.ShowOne):
    """Revoke the keys that a site had before its present ones.

    For when somebody may have a copy of them: run it at any site, once the
    site in question has new keys. Other sites refuse the old ones from then
    on.
    """

    examples = ('keys revoke lyon',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('site', help='name of the site')
        return parser

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        records = metadata.records(conf)
        since = certificates.revoke(records, agent.certificate(conf, site))
        return ('site', 'revoked_before'), (site, since)


class CAFinish(output.ShowOne):
    """End the change from one authority to another.

    Takes the one that was replaced out of ca.crt: copy that to the sites once
    all of them have certificates of the new one.
    """

    examples = ('ca finish --ca-dir ~/new-ca',)

    def get_parser(self, prog_name):
        parser = authority_of(super().get_parser(prog_name))
        parser.add_argument(
            '--force',
            action='store_true',
            help='also if sites have certificates of the one '
            'that was replaced: they are shut out',
        )
        return parser

    def take_action(self, parsed_args):
        folder = Path(parsed_args.ca_dir)
        return ('file',), (
            str(certificates.finish(folder, parsed_args.force)),
        )
