# SPDX-License-Identifier: Apache-2.0
"""Commands by which a site leaves the others."""

import dataclasses

from glance_geo.assembly import local
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import options
from glance_geo.core import units
from glance_geo.operations import drain


class SiteDrain(output.ShowOne):
    """Hand on what only this site has, and say when it may be switched off.

    Run it at the site. Each image that it has comes to another site, which
    promises to keep it; nothing is removed here. The agent goes on if this
    command is ended, or it is started again; the same command shows how far
    it is, and what stands in the way. Ends with 1 if the site may not be
    switched off yet.
    """

    examples = ('site drain', 'site drain --cancel')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--no-wait',
            action='store_true',
            help='begin, and say how far it is',
        )
        parser.add_argument(
            '--cancel',
            action='store_true',
            help='the site stays; what was handed on is at both',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        agent, site = local.local_agent(conf), conf[options.GROUP].site_name
        if parsed_args.cancel:
            drain.stay(agent)
            return ('site', 'state'), (site, 'stays')
        done = drain.drain(
            agent,
            Bars(in_bytes=True),
            not parsed_args.no_wait,
            self.say_waiting,
        )
        self.exit_code = 0 if done.safe else 1
        self.say(
            f'Site {site} may be switched off, as long as nobody uploads '
            f'there. "glance-geo site leave" releases it for good.'
            if done.safe
            else _not_yet(site, done)
        )
        return _shown(site, done)


def _not_yet(site, done):
    """Say in one line why a site may not be switched off, and for how long."""
    text = f'Do not switch site {site} off yet: {done.obstacle}.'
    if done.seconds_left:
        text += (
            f' {units.size(done.bytes_handed_on, done.bytes)} are elsewhere, '
            f'and the rest in about {units.span(done.seconds_left)}, at '
            f'{units.size(done.bytes_per_second)} a second.'
        )
    return text


def _shown(site, done):
    values = dataclasses.asdict(done)
    return ('site', *values), (site, *values.values())


class SiteLeave(output.ShowOne):
    """Leave the other sites for good, with nothing lost.

    Does what "site drain" does, and has another site release this one: it
    takes no more writes then, and its certificates never count again. Stop
    glance-api before, or users may meet that. For a site that does not run
    any more there is "site retire", at another one.
    """

    examples = ('site leave',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        site = conf[options.GROUP].site_name
        done, by = drain.leave(
            local.local_agent(conf), Bars(in_bytes=True), self.say_waiting
        )
        self.exit_code = 0 if by else 1
        self.say(
            f'Site {by} has released site {site}: switch it off.'
            if by
            else f'{_not_yet(site, done)} See to that, and run this again.'
        )
        names, values = _shown(site, done)
        return (*names, 'released_by'), (*values, by)
