# SPDX-License-Identifier: Apache-2.0
"""Commands that bring images to sites before somebody asks for them there."""

import argparse
import datetime
import re
import time

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import options
from glance_geo.core import errors, units
from glance_geo.core.images.replica_reports import few_words
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.operations import prefetch, prefetch_status

_FOR_PROGRAMS = (
    'Image',
    'Name',
    'Site',
    'State',
    'Percent',
    'Held bytes',
    'Wanted bytes',
    'By',
    'Expected',
    'Late',
    'Kept until',
    'Reachable',
    'Error',
)
_FOR_PEOPLE = ('Image', 'Site', 'Held', '%', 'Bytes', 'By', 'There')
_SECOND = 1_000_000
_DAY_SECONDS = 86_400
_MOST_DAYS = 3650
_CLOCK = re.compile(r'([01]?\d|2[0-3]):([0-5]\d)')
# So many lines below a table say what is wrong.
_NOTES = 20
_NAME_MAXIMUM = 40


def _by(text):
    """Return a time to come that somebody typed, in microseconds since 1970:
    of a time of day, the next one."""
    now = datetime.datetime.now()
    clock = _CLOCK.fullmatch(text)
    try:
        if clock is None:
            found = datetime.datetime.fromisoformat(text)
        else:
            found = now.replace(
                hour=int(clock[1]), minute=int(clock[2]), second=0
            )
            if found <= now:
                found += datetime.timedelta(days=1)
        at = int(found.timestamp()) * _SECOND
    except (ValueError, OverflowError, OSError) as error:
        raise argparse.ArgumentTypeError(
            f'{text!r} is no time: write 06:00, 2026-12-24T06:00, which is '
            f'by the clock of this node, or 2026-12-24T06:00Z'
        ) from error
    ahead = at // _SECOND - time.time()
    if not 0 < ahead < _MOST_DAYS * _DAY_SECONDS:
        raise argparse.ArgumentTypeError(
            f'{text} is {"past" if ahead <= 0 else "years away"}'
        )
    return at


def _days(text):
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= _MOST_DAYS):
        raise argparse.ArgumentTypeError(f'{text!r} is no number of days')
    return int(text)


def _names(text):
    found = [name.strip() for name in text.split(',') if name.strip()]
    if not found:
        raise argparse.ArgumentTypeError('it names none')
    return found


def _property(text):
    name, equals, value = text.partition('=')
    if not (name and equals):
        raise argparse.ArgumentTypeError(f'{text!r} is not NAME=VALUE')
    return name, value


class _OnImages(output.Lister):
    """The arguments that say which images, and which sites."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        self._add_selection(parser)
        return parser

    def _add_selection(self, parser):
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            help='id of an image, or its name where one image has it; may be '
            'repeated',
        )
        parser.add_argument(
            '--project', metavar='ID', help='all images of a project'
        )
        parser.add_argument(
            '--property',
            action='append',
            default=[],
            type=_property,
            metavar='NAME=VALUE',
            help='all images that have it; may be repeated: that have all',
        )
        parser.add_argument(
            '--sites',
            type=_names,
            metavar='SITE,…',
            help='names of sites, or patterns for names of sites and zones, '
            'such as "eu-*"',
        )

    def _open(self):
        conf = self.app.configuration()
        self._site = conf[options.GROUP].site_name
        self._records = metadata.records(conf)
        self._agent = local.local_agent(conf)

    def _images(self, parsed_args):
        """Return the images that are meant; None: no one is named."""
        wanted = (
            parsed_args.image,
            parsed_args.project,
            dict(parsed_args.property),
        )
        if not any(wanted):
            return None
        return prefetch.find_images(self._records, self._site, *wanted)

    def _sites(self, parsed_args):
        """Return the sites that are meant; None: no one is named."""
        if parsed_args.sites is None:
            return None
        return prefetch.find_sites(
            self._records, self._site, parsed_args.sites
        )

    def _look(self, images, sites):
        """Return what tells how far it is."""
        ids = None if images is None else {image.id for image in images}

        def look():
            found, self._silent = prefetch_status.look(
                self._records, self._agent, ids, sites
            )
            return found

        return look

    def _shown(self, parsed_args, found):
        if self._silent:
            self.say(
                f'{self._silent}: what is shown is what every site told last'
            )
        if parsed_args.formatter == 'table':
            self.notes = list(_notes(found))
            return _FOR_PEOPLE, map(_for_people, found)
        return _FOR_PROGRAMS, map(_for_programs, found)


class Stage(_OnImages):
    """Bring images to sites before somebody asks for them there.

    They come as the links' budgets let planned copies come, those first that
    should be there first. A site that is down gets them when it is back. They
    stay for some days, and then as long as no other image needs the room. To
    ask again changes the time. An image that may not be at a site is skipped
    and named, and the command exits with status 1.
    """

    examples = (
        "prefetch --image ubuntu-26.04 --sites 'edge-*,paris' --by 06:00",
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--by',
            type=_by,
            metavar='TIME',
            help='when they should be there: 06:00 is the next one by the '
            'clock of this node; or 2026-12-24T06:00 (default: soon)',
        )
        parser.add_argument(
            '--keep',
            type=_days,
            default=7,
            metavar='DAYS',
            help='how long the sites keep them from then on (default: 7)',
        )
        parser.add_argument(
            '--wait',
            action='store_true',
            help='until all are there, or that time has come; ends with 1 if '
            'one is not there',
        )
        return parser

    def take_action(self, parsed_args):
        self._open()
        images = self._images(parsed_args)
        sites = self._sites(parsed_args)
        if not images or not sites:
            raise errors.ConfigurationInvalid(
                'say which images (--image, --project or --property), and '
                'where they are to be (--sites)'
            )
        by = parsed_args.by
        since = time.time_ns() // 1000 if by is None else by
        skipped = prefetch.stage(
            self._records,
            images,
            sites,
            PrefetchRequest(
                since + parsed_args.keep * _DAY_SECONDS * _SECOND, by
            ),
        )
        if skipped:
            self.exit_code = 1
            reasons = dict.fromkeys(each.reason for each in skipped)
            self.say(*(f'Skipped: {reason}.' for reason in reasons))
        look = self._look(images, sites)
        if not parsed_args.wait:
            return self._shown(parsed_args, look())
        found = prefetch_status.wait(
            look, Bars(in_bytes=True), self.say_waiting
        )
        is_all = len(found) == len(images) * len(sites)
        if not is_all or not all(each.is_there for each in found):
            self.exit_code = 1
        return self._shown(parsed_args, found)


class ImagePull(Stage):
    """Bring images to this site now, and keep them for some days.

    This is "prefetch" for this site: "prefetch list" shows how far they are, and
    "prefetch cancel" takes it back.
    """

    examples = ('image pull debian-13 --wait',)

    def _add_selection(self, parser):
        parser.add_argument(
            'image',
            metavar='IMAGE',
            nargs='+',
            help='id of an image, or its name where one image has it',
        )

    def _images(self, parsed_args):
        return prefetch.find_images(
            self._records, self._site, parsed_args.image
        )

    def _sites(self, parsed_args):
        return prefetch.find_sites(self._records, self._site, [self._site])


class StageList(_OnImages):
    """List the images that are to be at sites early, and how far they are.

    Held is as "image show" has it.
    """

    examples = ('prefetch list --sites paris',)

    def take_action(self, parsed_args):
        self._open()
        images, sites = self._images(parsed_args), self._sites(parsed_args)
        return self._shown(parsed_args, self._look(images, sites)())


class StageCancel(_OnImages):
    """Take back what was asked for with "prefetch".

    What is under way ends. What is there stays until its room is needed.
    """

    examples = ('prefetch cancel --image ubuntu-26.04',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--all', action='store_true', help='whatever was asked for'
        )
        return parser

    def take_action(self, parsed_args):
        self._open()
        images, sites = self._images(parsed_args), self._sites(parsed_args)
        if images is None and sites is None and not parsed_args.all:
            raise errors.ConfigurationInvalid(
                'say of which images or sites, or --all'
            )
        return ('Image', 'Site'), prefetch.cancel(
            self._records,
            None if images is None else [image.id for image in images],
            sites,
        )


def _called(each):
    """Return an image's name as it can be shown: users choose it."""
    return few_words(each.name or each.image, _NAME_MAXIMUM)


def _moment(at):
    return None if at is None else units.moment(at)


def _for_programs(each):
    its = each.progress
    return (
        each.image,
        each.name,
        each.site,
        'excluded' if each.refused else str(its.state),
        its.percent,
        its.held,
        its.wanted,
        _moment(each.request.by),
        _moment(each.expected),
        each.is_late,
        units.moment(each.request.until),
        not each.away,
        each.refused or its.error,
    )


def _for_people(each):
    its = each.progress
    return (
        _called(each),
        each.site,
        'excluded' if each.refused else str(its.state),
        its.percent,
        '' if its.wanted is None else units.size(its.held, its.wanted),
        _moment(each.request.by) or '',
        _moment(each.expected) or '',
    )


def _notes(found):
    """Yield what is wrong, in few lines."""
    said = []
    for each in found:
        if each.is_there:
            continue
        if each.away:
            said.append(
                f'{each.site} is unreachable: it gets them when it is back'
            )
        elif why := each.refused or each.progress.error:
            said.append(f'{_called(each)} at {each.site}: {why}')
        if each.is_late:
            said.append(
                f'{_called(each)} will not be at {each.site} by '
                f'{_moment(each.request.by)}'
            )
    said = list(dict.fromkeys(said))
    yield from said[:_NOTES]
    if len(said) > _NOTES:
        yield f'and {len(said) - _NOTES} more: see -f json'
