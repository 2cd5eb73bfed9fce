# SPDX-License-Identifier: Apache-2.0
"""Commands by which a new site joins those that run."""

import sys
from pathlib import Path

from glance_geo.assembly import agent, local, metadata
from glance_geo.cmd import keys, output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.cmd.sites import export_of
from glance_geo.conf import options
from glance_geo.operations import join, sites


class SiteInvite(output.ShowOne):
    """Invite a new site, at one that takes part.

    Prints a token for "site join", which counts for hours, and once. Whoever
    has it can join in the name of the new site: send it as you would send a
    password. The folder of the authority has to be within reach; nothing of
    it is kept here.
    """

    examples = ('site invite lyon --ca-dir ca --address lyon.example.org',)

    def get_parser(self, prog_name):
        parser = keys.days_of(keys.authority_of(super().get_parser(prog_name)))
        parser.add_argument('site', help='name of the new site')
        parser.add_argument(
            '--address',
            action='append',
            required=True,
            metavar='HOST',
            help='host name or IP address at which other sites will reach '
            'its agent (repeatable)',
        )
        parser.add_argument(
            '--hours',
            type=float,
            default=join.HOURS,
            metavar='N',
            help='for which the token counts (default: %(default)s)',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        made = join.invite(
            local.local_agent(conf),
            metadata.records(conf),
            conf[options.GROUP].site_name,
            Path(parsed_args.ca_dir),
            parsed_args.site,
            parsed_args.address,
            parsed_args.hours,
            parsed_args.days,
        )
        self.say(
            f'Until {made.ends}, at site {made.site}: "glance-geo site join '
            f'TOKEN". It has to reach {made.address}.'
        )
        return ('site', 'address', 'ends', 'token'), (
            made.site,
            made.address,
            made.ends,
            made.token,
        )


class SiteJoin(output.ShowOne):
    """Join the sites that run, with a token of "site invite".

    Fetches this site's keys into the files that glance-api.conf names, and
    all metadata from the site that invited it. Run it before glance-api and
    the agent are started. If it is cut off, run it again.
    """

    examples = ('site join $TOKEN',)
    shows_elapsed = False

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'token', help='as "site invite" prints it; -: from standard input'
        )
        return export_of(parser)

    def take_action(self, parsed_args):
        conf, text = self.app.configuration(), parsed_args.token
        local.refuse_running_agent(conf)
        token = join.accept(
            sys.stdin.read() if text == '-' else text,
            conf[options.GROUP].site_name,
            agent.key_files(conf),
        )
        records = metadata.records(conf)
        came = sites.join(
            records,
            agent.peer(conf, token.by, token.address),
            parsed_args.export,
            Bars(),
        )
        self.say(
            'Start glance-geo-agent and glance-api. So that this site finds '
            'the others again if its metadata is lost, set in [glance_geo]:',
            f'peers = {token.by}@{token.address}',
        )
        return ('site', 'by', 'records'), (
            conf[options.GROUP].site_name,
            token.by,
            came,
        )
