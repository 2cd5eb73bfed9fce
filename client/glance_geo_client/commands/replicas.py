# SPDX-License-Identifier: Apache-2.0
"""Where an image's data is, and when it will be where it should."""

import contextlib
import io
import shutil
import time

from glance_geo_client import cells, errors, terminal
from glance_geo_client.commands import base

_COLUMNS = (
    base.Column('Site', 'site'),
    base.Column('Store', 'store'),
    base.Column('State', 'state'),
    base.Column('Placement', 'placement'),
    base.Column('Progress', 'percent', cells.bar),
    base.Column('Present', 'present_bytes', cells.size),
    base.Column('Rate', 'bytes_per_s', cells.rate),
    base.Column('ETA', 'seconds_left', cells.duration),
    base.Column('Reachable', 'reachable'),
    base.Column('Error', 'error'),
)
_LONG = (
    base.Column('Node', 'node'),
    base.Column('Reported At', 'reported_at'),
    base.Column('Next Attempt', 'next_attempt'),
    base.Column('Reason', 'reason'),
)
_INTERVAL = 1.0
_OUTAGE = 60.0
"""Seconds for which a watch outlasts a site that does not answer."""
_ERASE = '\x1b[{}F\x1b[J'
# A line that is too long would take two, and too few be erased.
_NO_WRAP, _WRAP = '\x1b[?7l', '\x1b[?7h'


def _changes(before, now):
    """Yield a line for each wanted copy that is not as it was."""

    def lines(replicas):
        return [
            f'{each["site"]}: {each["state"]} '
            f'{int(each["percent"] or 0) // 10 * 10}% {each["error"] or ""}'
            for each in replicas
            if each['placement'] == 'required'
        ]

    told = set(lines(before))
    yield from (line.strip() for line in lines(now) if line not in told)


class ListReplica(base.Lister):
    """List what each site holds of an image, with progress and time left"""

    examples = (
        'image replica list ubuntu',
        'image replica list ubuntu --watch',
    )

    def add_arguments(self, parser):
        base.add_image(parser)
        parser.add_argument(
            '--watch',
            action='store_true',
            help='Follow the transfers until the image is wherever it '
            'should be',
        )
        parser.add_argument(
            '--long', action='store_true', help='List additional fields'
        )

    def take_action(self, parsed_args):
        path = f'/geo/images/{self.api.image_id(parsed_args.image)}/replicas'
        found = self.api.whole(path, 'replicas')
        self._clock.close()
        before: list = []
        while parsed_args.watch and not found['converged']:
            with self._shown(parsed_args, before, found['replicas']):
                before, found = found['replicas'], self._next(path)
        if not found['live']:
            terminal.say(
                "The site's agent does not answer: this is what was last "
                'recorded. Tell the operator if it lasts.'
            )
        return self._rows(parsed_args, found['replicas'])

    def _rows(self, parsed_args, replicas):
        return self.table(_COLUMNS + _LONG * parsed_args.long, replicas)

    def _next(self, path):
        deadline = time.monotonic() + _OUTAGE
        while True:
            time.sleep(_INTERVAL)
            try:
                return self.api.whole(path, 'replicas')
            except errors.Unavailable:
                if time.monotonic() > deadline:
                    raise

    @contextlib.contextmanager
    def _shown(self, parsed_args, before, now):
        """Show the state for a while: in place, or as lines on stderr."""
        screen = self.app.stdout
        if parsed_args.formatter != 'table' or not terminal.can_draw(screen):
            for line in _changes(before, now):
                terminal.say(line)
            yield
            return
        lines = self._picture(parsed_args, now)
        try:
            screen.write(_NO_WRAP + ''.join(lines) + _WRAP)
            screen.flush()
            yield
        finally:
            screen.write(_ERASE.format(len(lines)))
            screen.flush()

    def _picture(self, parsed_args, replicas):
        """Return the lines of the table that fit, awaited copies first."""
        table = self._rows(
            parsed_args,
            sorted(
                replicas,
                key=lambda each: (
                    each['placement'] != 'required',
                    each['state'] in ('complete', 'shard'),
                ),
            ),
        )
        screen, self.app.stdout = self.app.stdout, io.StringIO()
        try:
            self.produce_output(parsed_args, *table)
            lines = self.app.stdout.getvalue().splitlines(keepends=True)
        finally:
            self.app.stdout = screen
        return lines[: shutil.get_terminal_size().lines - 1]
