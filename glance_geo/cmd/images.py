# SPDX-License-Identifier: Apache-2.0
"""Commands that say where images are (P9)."""

import json
import time

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.cmd.screen import Screen
from glance_geo.conf import options
from glance_geo.core import errors, units
from glance_geo.core.images import progress
from glance_geo.core.images.progress import State
from glance_geo.core.placement.policy import POLICIES
from glance_geo.operations import images as operations

_FOR_PROGRAMS = (
    'Site',
    'Node',
    'Store',
    'Held',
    'Percent',
    'Held bytes',
    'Missing bytes',
    'Wanted bytes',
    'Moved bytes',
    'Source',
    'Sources',
    'Seconds left',
    'Since',
    'Error',
    'Next attempt',
    'Retry seconds',
    'Placement',
    'Why',
    'Chunks',
    'Of',
    'Stored bytes',
    'Told',
)
_FOR_PEOPLE = (
    'Site',
    'Store',
    'Held',
    '%',
    'Bytes',
    'Moved',
    'From',
    'For',
    'Next',
)
_IMAGES = (
    'ID',
    'Name',
    'Size',
    'Home',
    'Policy',
    'Whole at',
    'Missing at',
    'At risk',
)
_WATCH_SECONDS = 1.0
# How many of those who give some have a line each.
_SOURCES = 4


def _for_programs(place, now):
    its = progress.as_fields(place.progress, now)
    holding = place.holding or {}
    return (
        place.site,
        place.node,
        place.store,
        its['state'],
        its['percent'],
        its['present_bytes'],
        its['missing_bytes'],
        its['total_bytes'],
        its['transferred_bytes'],
        its['source'],
        its['sources'],
        its['seconds_left'],
        its['since'],
        its['error'],
        its['next_attempt'],
        its['retry_seconds'],
        place.placement,
        place.why,
        None if holding.get('settled') else holding.get('here', 0),
        None if holding.get('settled') else holding.get('total') or None,
        holding.get('stored', 0),
        None if place.told is None else units.moment(place.told),
    )


def _for_people(place, now):
    its = place.progress
    return (
        place.name,
        place.store or '',
        str(its.state),
        its.percent,
        _bytes(its),
        units.size(its.movement.moved)
        if its.movement and its.movement.moved
        else '',
        '\n'.join(_sources(its)),
        ''
        if its.since is None
        else units.span(max(0, now - its.since) / 1_000_000),
        _next(its, now),
    )


def _bytes(its):
    if its.wanted is None or its.state is State.NONE:
        return ''
    return units.size(its.held, its.wanted)


def _sources(its):
    """Return who gives some now, and how fast; else who did last."""
    if not its.moves:
        return [its.source] if its.source else []
    rates = sorted(
        its.movement.sources.items(), key=lambda each: (-each[1], each[0])
    )
    if len(rates) > _SOURCES:
        rest = rates[_SOURCES - 1 :]
        rates[_SOURCES - 1 :] = [
            (f'{len(rest)} others', sum(rate for _, rate in rest))
        ]
    return [f'{source} {units.size(rate)}/s' for source, rate in rates]


def _next(its, now):
    """Return when it is whole, or tried again."""
    if its.seconds_left is not None:
        return f'whole in {units.span(its.seconds_left)}'
    if its.next_attempt is not None and its.next_attempt >= now:
        return f'try in {units.span((its.next_attempt - now) / 1_000_000)}'
    # What a site told is past; it went on trying since.
    return '' if its.pause is None else f'try in < {units.span(its.pause)}'


def _line(place, now):
    """Return how far an image is at one node, as a line of a log."""
    its = place.progress
    parts = [
        str(its.state),
        f'{its.percent} %' if its.state is not State.NONE else '',
        _bytes(its),
        f'from {", ".join(_sources(its))}' if _sources(its) else '',
        _next(its, now),
        # What comes does not fail any more.
        (its.error or '') if its.state is not State.PULLING else '',
    ]
    return (
        f'{units.moment(now)} {place.name} ({place.store}): '
        f'{", ".join(filter(None, parts))}'
    )


def _rows(row, found):
    now = time.time_ns() // 1000
    return [row(each, now) for each in found.places]


def _troubles(found):
    if found.unread:
        yield (
            f'Image {found.image} holds what this release does not read: '
            f'{", ".join(found.unread)}'
        )
    if found.silent:
        yield f'{found.silent}: what is shown is what every site told last'


def _notes(found):
    """Yield the lines below the table: errors, and the reasons of
    placement."""
    if found.missing:
        yield found.missing
    why: dict[str, list[str]] = {}
    for place in found.places:
        if place.progress.error:
            yield (f'{place.name} ({place.store}): {place.progress.error}')
        why.setdefault(place.why, []).append(place.site)
    for text, sites in why.items():
        yield f'{", ".join(dict.fromkeys(sites))}: {text}'
    for place in found.places:
        if place.site in found.away and place.told is not None:
            yield (
                f'{place.name} is unreachable: what it told is from '
                f'{units.moment(place.told)}'
            )


class ImageShow(output.Lister):
    """Show which site holds how much of an image, why, and what comes of it.

    Held is "complete", or of what is wanted there: "pulling", "waiting" (its
    turn, or room, is to come), "failed" (it is tried again), "does not fit";
    of what is not: "partial" (some of it was read there) or "none". "site-local" is
    in a store that no other site reads. "Moved" is what crossed links for it.
    Programs are told more (-f json).
    """

    examples = ('image show ubuntu-26.04 --watch',)
    shows_elapsed = False

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'image',
            metavar='IMAGE',
            help='id of an image, or its name where one image has it',
        )
        parser.add_argument(
            '--watch',
            action='store_true',
            help='go on until it is whole wherever it is wanted: in place on '
            'a terminal, else a line for each change; with -f json, one '
            'object a line',
        )
        return parser

    def run(self, parsed_args):
        if not parsed_args.watch or (
            parsed_args.formatter == 'table' and Screen.fits(self.app.stdout)
        ):
            return super().run(parsed_args)
        if parsed_args.formatter not in ('table', 'json'):
            raise errors.ConfigurationInvalid(
                '--watch goes with the formats table and json'
            )
        for found, changed in self._watch(parsed_args):
            self._tell(found, changed, parsed_args)
        return 0

    def take_action(self, parsed_args):
        if parsed_args.watch:
            found = self._watch_in_place(parsed_args)
        else:
            found = self._look(parsed_args)()
        self.say(*_troubles(found))
        return self._shown(parsed_args, found)

    def _look(self, parsed_args):
        """Return what tells where the image is."""
        conf = self.app.configuration()
        records, agent = metadata.records(conf), local.local_agent(conf)
        site, known = conf[options.GROUP].site_name, local.known_sites(conf)
        wanted = parsed_args.image

        def look():
            nonlocal wanted
            found = operations.where(records, agent, wanted, site, known)
            wanted = found.image  # which a name may not say any more
            return found

        return look

    def _shown(self, parsed_args, found):
        if parsed_args.formatter == 'table':
            self.notes = list(_notes(found))
            return _FOR_PEOPLE, _rows(_for_people, found)
        return _FOR_PROGRAMS, _rows(_for_programs, found)

    # -- while it changes -------------------------------------------------
    def _watch(self, parsed_args):
        return operations.watch(
            self._look(parsed_args), lambda: time.sleep(_WATCH_SECONDS)
        )

    def _watch_in_place(self, parsed_args):
        """Show each look; return the last one, which is to stay."""
        screen = Screen(self.app.stdout)
        for found, _ in self._watch(parsed_args):
            shown = self._shown(parsed_args, found)
            self.notes = [*_troubles(found), *self.notes]
            screen.show(self.text(parsed_args, *shown))
        screen.clear()
        return found

    def _tell(self, found, changed, parsed_args):
        """Write a line for each node where something changed."""
        now = time.time_ns() // 1000
        for place in changed:
            if parsed_args.formatter == 'json':
                names = map(output.field_name, _FOR_PROGRAMS)
                line = json.dumps(
                    {
                        'at': units.moment(now),
                        'image': found.image,
                        **dict(
                            zip(names, _for_programs(place, now), strict=True)
                        ),
                    }
                )
            else:
                line = _line(place, now)
            self.app.stdout.write(f'{output.printable(line)}\n')
        self.app.stdout.flush()


class ImageList(output.Lister):
    """List the images that have bits: where they are whole, and which sites
    want them and have not all yet."""

    examples = ('image list', 'image list --missing --site rennes')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--missing',
            action='store_true',
            help='only those that a site should have, and lacks',
        )
        parser.add_argument(
            '--site',
            help='only those that are whole there; with --missing, that are '
            'missing there',
        )
        parser.add_argument(
            '--policy', choices=POLICIES, help='only those with this policy'
        )
        parser.add_argument(
            '--at-risk',
            action='store_true',
            help='only those with fewer than two copies, or than geo_replicas',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        wanted = operations.Selection(
            parsed_args.missing,
            parsed_args.site,
            parsed_args.policy,
            parsed_args.at_risk,
        )
        found = operations.summaries(
            metadata.records(conf), local.known_sites(conf), wanted
        )
        return _IMAGES, [
            (
                each.id,
                each.name,
                each.size,
                each.home,
                each.policy,
                ','.join(each.complete_at),
                ','.join(each.missing_at),
                each.at_risk,
            )
            for each in found
        ]
