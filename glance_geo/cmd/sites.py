# SPDX-License-Identifier: Apache-2.0
"""Commands that list, retire, readmit and reinitialize sites."""

import dataclasses

from glance_geo.assembly import agent, local, metadata
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.arguments import add_site_argument
from glance_geo.cmd.output import Column, format_count
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import agent_options, options
from glance_geo.core import errors, site_names, topology
from glance_geo.core.roles import Role
from glance_geo.core.user_messages import describe_record, shorten
from glance_geo.operations import sites


def _format_expiry(days):
    return 'expired' if days < 0 else f'in {format_count(days, "day")}'


_COLUMNS = (
    'Site',
    'State',
    Column('RTT', 'rtt_ms', cells.milliseconds),
    Column(
        'Estimated RTT', 'estimated_rtt_ms', cells.milliseconds, is_detail=True
    ),
    Column('Rate', 'bytes_per_s', cells.rate),
    Column('Last Sync', 'synced_seconds_ago', cells.age),
    'Release',
    Column('Certificate Expires', 'certificate_days_left', _format_expiry),
    'Error',
    'Role',
    Column('Zone', 'zone', is_detail=True),
)


class SiteList(output.Lister):
    """List the sites and their state as seen from this node.

    The command contacts each site, which can take several seconds. If a site
    does not respond, other sites are asked to probe it. The site is "down" if
    those probes fail too. The site is "suspect" if another site reaches it, or
    if no other site could be asked.

    RTT is the round-trip time. A "~" marks an estimate for a site that this
    node has never reached. Rate is the speed of the latest transfers from the
    site.
    """

    examples = ('site list',)

    def take_action(self, parsed_args):
        states = sites.list_sites(local.local_agent(self.app.configuration()))
        if parsed_args.formatter == 'table':
            return _COLUMNS, map(_make_table_row, states)
        return _COLUMNS, map(dataclasses.astuple, states)


def _make_table_row(site):
    """Return a site's row, with the estimated RTT if none was measured."""
    row = dataclasses.asdict(site)
    if site.rtt_ms is None:
        row['rtt_ms'] = cells.Cell(
            site.estimated_rtt_ms, lambda rtt: f'~{cells.milliseconds(rtt)}'
        )
    return tuple(row.values())


class SiteRetire(confirmation.DestructiveCommand):
    """Permanently remove a site and revoke its certificates.

    Run this command at a core site. The remaining sites stop waiting for the
    retired site and reject its agents. Its current certificates never become
    valid again. The retired site stops accepting writes when it learns of its
    retirement.

    If the site has the only replica of any image, the command lists those
    images and fails unless you give --force. Replicas at nodes that do not
    respond, and at draining sites, do not count. For a site that is still
    running, use "glance-geo site leave" at that site instead. To let a retired
    site return, use "glance-geo site admit".
    """

    examples = ('site retire lyon',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        add_site_argument(parser, 'Name of the site to retire')
        parser.add_argument(
            '--force',
            action='store_true',
            help='Retire the site even if it may have metadata writes or '
            'image data that no other site has. That data is lost.',
        )

    def describe_effect(self, parsed_args):
        return (
            f'This permanently removes site {parsed_args.site} and revokes '
            'its certificates.'
        )

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        records = metadata.records(conf)
        local_site = conf[options.GROUP].site_name
        lost_replicas, adopted_sites = sites.retire(
            records,
            local.reachable_nodes(conf),
            site,
            local_site,
            None if parsed_args.force else lambda: agent.peer(conf, site),
            [name for name, _, _ in agent_options.peers(conf)],
        )
        self.report(
            *_format_lost_replicas(site, lost_replicas),
            *(
                f'Only site {site} had admitted site {name}. Site '
                f'{local_site} has now admitted it too. If you do not '
                f'recognize site {name}, retire it too.'
                for name in adopted_sites
            ),
            sites.describe_rejoin(records, site),
        )
        lost_images = [replica.image for replica in lost_replicas]
        return ('Site', 'State', 'Lost Images'), (site, 'retired', lost_images)


def _format_lost_replicas(site, replicas):
    for replica in replicas:
        name = cells.Cell(replica.name).human_readable()
        size = cells.Cell(replica.size, cells.size).human_readable()
        yield (
            f'Site {site} had the only reachable replica of image '
            f'{replica.image} ({name}, {size}).'
        )


class SiteAdmit(output.ShowOne):
    """Readmit a retired site.

    Run this command at a core site. The retired site then needs new keys, and
    must reinitialize its metadata with "glance-geo site bootstrap".

    To add a new site, see "glance-geo site init --help".
    """

    examples = ('site admit lyon',)

    def add_arguments(self, parser):
        add_site_argument(parser, 'Name of the retired site')

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        records = metadata.records(conf)
        must_bootstrap = sites.readmit(
            records,
            site,
            conf[options.GROUP].site_name,
            [name for name, _, _ in agent_options.peers(conf)],
        )
        if must_bootstrap:
            self.report(sites.describe_rejoin(records, site))
        state = 'admitted' if must_bootstrap else 'member'
        return ('Site', 'State'), (site, state)


class SiteSet(confirmation.DestructiveCommand):
    """Assign a site to a zone.

    Run this command at a core site. The zone determines which images with the
    property geo_zones the site may store. It overrides the site's option
    [glance_geo] zone.
    """

    examples = ('site set lyon --zone eu-west',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        add_site_argument(parser, 'Name of the site to change')
        parser.add_argument(
            '--zone',
            required=True,
            help='New zone of the site, or "" for no zone',
        )

    def describe_effect(self, parsed_args):
        return (
            f'Site {parsed_args.site} will evict the images that its new '
            'zone may not store.'
        )

    def take_action(self, parsed_args):
        site, zone = parsed_args.site, parsed_args.zone
        sites.set_zone(metadata.records(self.app.configuration()), site, zone)
        return ('Site', 'Zone'), (site, zone or None)


class SiteResume(confirmation.DestructiveCommand):
    """Allow writes at this site although its metadata is stale.

    After its metadata is restored from a backup, a site rejects writes until
    it has caught up with another site, which happens automatically. Use this
    command only if no other site can be reached. Other sites can then also
    bootstrap from this site.

    Warning: users may then change images that have already been changed or
    deleted at other sites.
    """

    examples = ('site resume',)

    def describe_effect(self, parsed_args):
        return (
            'Users will be able to change images that other sites have '
            'already changed or deleted.'
        )

    def take_action(self, parsed_args):
        was_stale = sites.resume(metadata.records(self.app.configuration()))
        return ('Writable', 'Was Stale'), (True, was_stale)


class SiteBootstrap(confirmation.DestructiveCommand):
    """Replace this site's metadata with that of another site.

    Use this command for a readmitted site, or if the local metadata is lost or
    cannot be trusted. Stop glance-api and the agent first.

    The command first downloads all metadata of the other site. If the download
    fails, nothing is changed. The command then deletes the local metadata.
    Local records that the other site has not seen are saved to the --export
    file, from which "glance-geo backup restore --merge" can add them again.

    Exits with status 1 if the copy is incomplete, because this site rejects
    records or the other site cannot read them.
    """

    examples = (
        'site bootstrap --from paris',
        'site bootstrap --from nantes@192.0.2.3:9494',
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            '--from',
            dest='source',
            required=True,
            metavar='SITE[@HOST:PORT]',
            help='Site to copy the metadata from. Add the address of its '
            'agent if the option [glance_geo] peers does not list the site. '
            'Use a core site if one is reachable. A readmitted site must use '
            'a core site.',
        )
        parser.add_argument(
            '--export',
            metavar='FILE',
            default='unseen.geo',
            help='New file in which to save the records that only this site '
            'has (default: %(default)s). Its directory also needs temporary '
            'space for the downloaded metadata.',
        )

    def describe_effect(self, parsed_args):
        return (
            'This replaces all metadata of this site with that of site '
            f'{parsed_args.source}.'
        )

    def take_action(self, parsed_args):
        source, address = _parse_source(parsed_args.source)
        conf = self.app.configuration()
        local.require_agent_stopped(conf)
        records = metadata.records(conf)
        peer = agent.peer(conf, source, address)
        result = sites.bootstrap_from(
            records, peer, parsed_args.export, ProgressBars()
        )
        self.report(*_format_omissions(result, source, parsed_args.export))
        if result.rejected or result.unreadable:
            self.exit_code = 1
        if peer.certificate and peer.certificate.role is Role.EDGE:
            self.report(
                f'Warning: site {source} is an edge site, so the copy may '
                'lack the IDs of deleted images. Start the agent, and run '
                '"glance-geo audit" when a core site is reachable.'
            )
        return zip(
            ('Records', result.records),
            ('Differing', result.differing),
            ('Unreadable', len(result.unreadable)),
            ('Rejected', len(result.rejected)),
            ('Exported', result.unseen),
            ('Incarnation', result.incarnation),
            strict=True,
        )


def _parse_source(text):
    """Parse ``site`` or ``site@host:port`` as (site, address or None)."""
    site, has_address, rest = text.partition('@')
    address = topology.parse_address(rest)
    if has_address and address is None:
        raise errors.ConfigurationInvalid(
            f'--from {text!r} is not SITE or SITE@HOST:PORT: write it like '
            'paris@10.0.1.1:9494'
        )
    return site_names.parse(site), address


def _format_omissions(result, source, export_path):
    if result.rejected:
        yield (
            'Error: the copy is incomplete. This site rejected '
            f'{format_count(len(result.rejected), "record")} from site '
            f'{source}, for example because {shorten(result.rejected[0])}. '
            '"glance-geo quarantine list" shows the reasons. If the CA was '
            "replaced, add the old CA's certificate to ca.crt in the new CA's "
            'directory, run "glance-geo ca finish", and install that ca.crt '
            'at every site. Then run this command again.'
        )
    for key in result.unreadable:
        yield (
            f'Record {describe_record(key)} cannot be read at site {source}. '
            'It will be replicated from another site, if one has it.'
        )
    if result.unseen:
        yield (
            f'Saved {format_count(result.unseen, "record")} that site '
            f'{source} has not seen to {export_path}. To keep them, run '
            f'"glance-geo backup restore {export_path} --merge".'
        )
