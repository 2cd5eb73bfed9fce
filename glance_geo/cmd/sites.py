# SPDX-License-Identifier: Apache-2.0
"""Commands on the sites that take part."""

import dataclasses

from glance_geo.assembly import agent, local, metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import agent_options, options
from glance_geo.operations import sites

_FOR_PROGRAMS = (
    'Site',
    'State',
    'RTT ms',
    'Estimated RTT ms',
    'Bytes per s',
    'Synced s ago',
    'Release',
    'Certificate days left',
    'Error',
)
_FOR_PEOPLE = tuple(
    name for name in _FOR_PROGRAMS if name != 'Estimated RTT ms'
)


class SiteList(output.Lister):
    """List the sites, and how they are, as far as can be told from here.

    Those that do not answer here are asked for at others: "suspect" ones
    answer there, or nobody could be asked; "down" ones do not. It tries them,
    which may take seconds. A round-trip time with "~" is an estimate: the site
    was never reached from here.
    """

    examples = ('site list',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration())
        found = sites.standings(agent)
        if parsed_args.formatter == 'table':
            return _FOR_PEOPLE, map(_for_people, found)
        return _FOR_PROGRAMS, map(dataclasses.astuple, found)


def _for_people(site):
    """Return a row that has an estimate where nothing was measured."""
    row = dataclasses.asdict(site)
    estimate = row.pop('estimated_rtt_ms')
    if site.rtt_ms is None and estimate is not None:
        row['rtt_ms'] = f'~{estimate}'
    return tuple(row.values())


class SiteRetire(output.ShowOne):
    """Release a site that leaves: nothing waits for it any more.

    Its agents are refused from then on, and the certificates that it has
    never count again, whoever has them. It takes no more writes once it hears
    of it. Images that it alone holds are listed, and are given up with --force
    only. "site admit" lets it come back.
    """

    examples = ('site retire lyon',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('site', help='name of the site')
        parser.add_argument(
            '--force',
            action='store_true',
            help='also if it may have writes, or has the '
            'bits of images, that are at no other '
            'site: they are given up',
        )
        return parser

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        records = metadata.records(conf)
        own = conf[options.GROUP].site_name
        lost, taken_over = sites.retire(
            records,
            site,
            own,
            None if parsed_args.force else lambda: agent.peer(conf, site),
            [each for each, _, _ in agent_options.peers(conf)],
        )
        self.say(
            *_lost(site, lost),
            *(
                f'Site {each} was let in by site {site} alone, and is by site '
                f'{own} now; if you do not know it, retire it too.'
                for each in taken_over
            ),
            sites.way_back(records, site),
        )
        given_up = [copy.image for copy in lost]
        return ('site', 'state', 'given_up'), (site, 'retired', given_up)


def _lost(site, copies):
    for copy in copies:
        yield (
            f'Only site {site} held image {copy.image} ({copy.name}, '
            f'{copy.size} bytes).'
        )


class SiteAdmit(output.ShowOne):
    """Let a site in: a new one, or one that was retired.

    At any site that takes part; all others let it in as well. One that was
    retired needs new keys, and begins anew with "site bootstrap".
    """

    examples = ('site admit lyon', 'site admit metz --new')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('site', help='name of the site')
        parser.add_argument(
            '--new',
            action='store_true',
            help='admit a site that no other site knows yet',
        )
        return parser

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        done = sites.admit(
            metadata.records(conf),
            site,
            conf[options.GROUP].site_name,
            [each for each, _, _ in agent_options.peers(conf)],
            parsed_args.new,
        )
        if done.way_back is not None:
            self.say(done.way_back)
        return ('site', 'state'), (site, done.state)


class SiteResume(output.ShowOne):
    """Let this site write although its metadata is an older copy.

    A site whose metadata was put back takes in what other sites have before
    it writes, by itself. This is for when no other one can be reached. What
    is changed here meanwhile may turn out to be deleted, or changed, already.
    """

    examples = ('site resume',)

    def take_action(self, parsed_args):
        behind = sites.resume(metadata.records(self.app.configuration()))
        return ('writes', 'was_behind'), (True, behind)


def export_of(parser):
    """Let a command say where it puts what only this site has."""
    parser.add_argument(
        '--export',
        metavar='FILE',
        default='unseen.geo',
        help='new file for what only this site has (default: %(default)s); '
        'what is fetched takes room beside it meanwhile',
    )
    return parser


class SiteBootstrap(output.ShowOne):
    """Begin this site's metadata anew from another site.

    For a new site, for one that was retired, or when its data can't be
    trusted. All that the other site has is fetched first; if that fails,
    nothing is changed. Then what is here is removed; what the other site has
    not seen is written to a file for review. Stop glance-api and the agent
    before.
    """

    examples = ('site bootstrap --from paris',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--from',
            dest='source',
            required=True,
            metavar='SITE',
            help='any site, of [glance_geo] peers',
        )
        return export_of(parser)

    def take_action(self, parsed_args):
        conf, source = self.app.configuration(), parsed_args.source
        local.refuse_running_agent(conf)
        records, peer = metadata.records(conf), agent.peer(conf, source)
        done = sites.begin_anew(records, peer, parsed_args.export, Bars())
        self.say(*_left_out(done, source, parsed_args.export))
        return zip(
            ('records', done.records),
            ('differing', done.differing),
            ('lacking', len(done.lacking)),
            ('set_aside', done.unseen),
            ('incarnation', done.incarnation),
            strict=True,
        )


def _left_out(done, source, file):
    """Name the records that did not come, and those that no other site has."""
    for key in done.lacking:
        yield (
            f'{key} can not be read at site {source}: it comes from another '
            f'site, if one has it'
        )
    if done.unseen:
        yield (
            f'{done.unseen} records that site {source} has not seen are in '
            f'{file}; "glance-geo metadata import" takes them in again, if '
            f'they should be.'
        )
