# SPDX-License-Identifier: Apache-2.0
"""The command that lists an image's replicas and their download progress."""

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
_OUTAGE_TIMEOUT = 60.0
"""Seconds for which ``--watch`` keeps polling an unavailable site."""
_ERASE = '\x1b[{}F\x1b[J'
# Disable line wrapping, because a wrapped line would not be erased completely.
_NO_WRAP = '\x1b[?7l'
# Enable line wrapping again.
_WRAP = '\x1b[?7h'


def _changed_lines(before, now):
    """Yield a line for each required replica whose status has changed."""

    def lines(replicas):
        return [
            f'{replica["site"]}: {replica["state"]} '
            f'{int(replica["percent"] or 0) // 10 * 10}% '
            f'{replica["error"] or ""}'
            for replica in replicas
            if replica['placement'] == 'required'
        ]

    previous_lines = set(lines(before))
    yield from (
        line.strip() for line in lines(now) if line not in previous_lines
    )


class ListReplica(base.Lister):
    """List the replicas of an image at each site, with progress and ETA"""

    examples = (
        'image replica list ubuntu',
        'image replica list ubuntu --watch',
    )

    def add_arguments(self, parser):
        base.add_image_argument(parser)
        parser.add_argument(
            '--watch',
            action='store_true',
            help='Show progress until all required replicas are complete',
        )
        parser.add_argument(
            '--long', action='store_true', help='List additional fields'
        )

    def take_action(self, parsed_args):
        path = f'/geo/images/{self.api.image_id(parsed_args.image)}/replicas'
        status = self.api.get_all_pages(path, 'replicas')
        self._clock.close()
        before: list = []
        while parsed_args.watch and not status['converged']:
            with self._display(parsed_args, before, status['replicas']):
                before, status = status['replicas'], self._poll(path)
        if not status['live']:
            terminal.print_message(
                "The site's glance-geo-agent is not responding, so this is "
                'the last recorded status. Contact the operator if this '
                'persists.'
            )
        return self._rows(parsed_args, status['replicas'])

    def _rows(self, parsed_args, replicas):
        return self.table(_COLUMNS + _LONG * parsed_args.long, replicas)

    def _poll(self, path):
        deadline = time.monotonic() + _OUTAGE_TIMEOUT
        while True:
            time.sleep(_INTERVAL)
            try:
                return self.api.get_all_pages(path, 'replicas')
            except errors.Unavailable:
                if time.monotonic() > deadline:
                    raise

    @contextlib.contextmanager
    def _display(self, parsed_args, before, now):
        """Display replica status until the context exits.

        A terminal gets a table that is erased afterwards. Otherwise changes
        are written to standard error.
        """
        screen = self.app.stdout
        if parsed_args.formatter != 'table' or not terminal.can_draw(screen):
            for line in _changed_lines(before, now):
                terminal.print_message(line)
            yield
            return
        lines = self._render(parsed_args, now)
        try:
            screen.write(_NO_WRAP + ''.join(lines) + _WRAP)
            screen.flush()
            yield
        finally:
            screen.write(_ERASE.format(len(lines)))
            screen.flush()

    def _render(self, parsed_args, replicas):
        """Render the table lines that fit on the screen, pending replicas
        first.
        """
        table = self._rows(
            parsed_args,
            sorted(
                replicas,
                key=lambda replica: (
                    replica['placement'] != 'required',
                    replica['state'] in ('complete', 'shard'),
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
