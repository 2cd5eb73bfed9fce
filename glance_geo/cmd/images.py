# SPDX-License-Identifier: Apache-2.0
"""Commands that show which sites hold replicas of which images."""

import json
import time

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.cmd.screen import Screen
from glance_geo.conf import options
from glance_geo.core import errors, site_names, units
from glance_geo.core.placement.policy import POLICIES
from glance_geo.core.replicas import progress as replica_progress
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.operations import images as operations

_TABLE_COLUMNS = (
    'Site',
    'Store',
    'State',
    Column('Progress', 'percent', cells.percent),
    Column('Present', 'present_bytes'),
    Column('Transferred', 'transferred_bytes', cells.size),
    'Source',
    Column('Since', 'since', cells.age),
    'Next',
)
_PROGRESS_KEYS = (
    'state',
    'percent',
    'present_bytes',
    'missing_bytes',
    'total_bytes',
    'transferred_bytes',
    'encoding',
    'source',
    'sources',
    'seconds_left',
    'since',
    'error',
    'next_attempt',
    'retry_seconds',
)
_DETAIL_KEYS = (
    'site',
    'node',
    'store',
    *_PROGRESS_KEYS,
    'placement',
    'reason',
    'present_chunks',
    'total_chunks',
    'stored_bytes',
    'reported_at',
)
_IMAGE_COLUMNS = (
    'ID',
    'Name',
    Column('Size', 'size', cells.size),
    'Home',
    'Policy',
    'Complete At',
    'Missing At',
    'At Risk',
)
_WATCH_SECONDS = 1.0
_MAX_SOURCE_LINES = 4
_MICROSECONDS = 1_000_000


def _make_detail_row(replica, now):
    """Return the raw values of one replica, in the order of the keys."""
    fields = replica_progress.as_fields(replica.progress, now)
    report = replica.report
    return (
        replica.site,
        replica.node,
        replica.store,
        *(fields[key] for key in _PROGRESS_KEYS),
        replica.placement,
        replica.reason,
        *_get_chunk_counts(report),
        report.stored_bytes if report else 0,
        None
        if replica.reported_at is None
        else units.moment(replica.reported_at),
    )


def _get_chunk_counts(report):
    """Return (present chunks, total chunks); None stands for unknown."""
    if report is None:
        return 0, None
    if report.is_compacted:
        return None, None
    return report.present_chunks, report.total_chunks or None


def _make_table_row(replica, now):
    progress = replica.progress
    since = progress.since
    return (
        replica.name,
        replica.store,
        str(progress.state),
        progress.percent,
        _format_present(progress),
        (progress.stats and progress.stats.moved) or None,
        '\n'.join(_format_sources(progress)),
        None if since is None else (now - since) / _MICROSECONDS,
        _format_next_event(progress, now),
    )


def _format_present(progress):
    if progress.total_bytes is None or progress.state is ReplicaState.NONE:
        return ''
    return cells.size(progress.present_bytes, progress.total_bytes)


def _format_sources(progress):
    """Return the current sources with their rates, or else the last source."""
    if not progress.is_transferring:
        return [progress.source] if progress.source else []
    rates = sorted(
        progress.stats.sources.items(), key=lambda item: (-item[1], item[0])
    )
    if len(rates) > _MAX_SOURCE_LINES:
        slowest = rates[_MAX_SOURCE_LINES - 1 :]
        rates[_MAX_SOURCE_LINES - 1 :] = [
            (f'{len(slowest)} others', sum(rate for _, rate in slowest))
        ]
    return [f'{source} {cells.rate(rate)}' for source, rate in rates]


def _format_encoding(progress):
    encoding = progress.stats and progress.stats.encoding
    return f'transfer encoding {encoding}' if encoding else ''


def _format_next_event(progress, now):
    """Return the time until a replica is complete or its pull is retried."""
    if progress.seconds_left is not None:
        return f'{cells.duration(progress.seconds_left)} left'
    if progress.next_attempt is not None and progress.next_attempt >= now:
        seconds = (progress.next_attempt - now) / _MICROSECONDS
        return f'retry in {cells.duration(seconds)}'
    # Sites do not report every attempt, so only the backoff is known.
    if progress.retry_seconds is not None:
        return f'retry in < {cells.duration(progress.retry_seconds)}'
    return ''


def _format_log_line(replica, now):
    """Return the progress of one replica as a line with a timestamp."""
    progress = replica.progress
    sources = _format_sources(progress)
    is_absent = progress.state is ReplicaState.NONE or progress.percent is None
    parts = [
        str(progress.state),
        '' if is_absent else cells.percent(progress.percent),
        _format_present(progress),
        f'from {", ".join(sources)}' if sources else '',
        _format_encoding(progress),
        _format_next_event(progress, now),
        # The last error is obsolete once the pull is running again.
        (progress.error or '')
        if progress.state is not ReplicaState.PULLING
        else '',
    ]
    return (
        f'{units.moment(now)} {replica.name} ({replica.store}): '
        f'{", ".join(filter(None, parts))}'
    )


def _make_rows(make_row, status):
    now = time.time_ns() // 1000
    return [make_row(replica, now) for replica in status.replicas]


def _format_warnings(status):
    """Yield the reasons why the output may be incomplete or out of date."""
    if status.unknown_parts:
        yield (
            f'Image {status.image} has fields that this release cannot read: '
            f'{", ".join(status.unknown_parts)}'
        )
    if status.agent_error:
        yield f'{status.agent_error}. Showing the last report of each site.'


def _format_notes(status):
    """Yield the lines below the table: errors, encodings and placement."""
    if status.missing:
        yield status.missing
    sites_by_reason: dict[str, list[str]] = {}
    for replica in status.replicas:
        if replica.progress.error:
            yield f'{replica.name} ({replica.store}): {replica.progress.error}'
        if encoding := _format_encoding(replica.progress):
            yield f'{replica.name} ({replica.store}): {encoding}'
        sites_by_reason.setdefault(replica.reason, []).append(replica.site)
    for reason, sites in sites_by_reason.items():
        yield f'{", ".join(dict.fromkeys(sites))}: {reason}'
    for replica in status.replicas:
        if (
            replica.site in status.unreachable_sites
            and replica.reported_at is not None
        ):
            reported = cells.relative_time(units.moment(replica.reported_at))
            yield (
                f'{replica.name} is unreachable: its last report was '
                f'{reported}'
            )


class ImageShow(output.Lister):
    """Show the state of an image's replica at each site.

    State is "complete" if the site has all image data, and "shard" if the site
    has its part of an image that is spread over several sites.

    An incomplete replica that the placement policy requires is "pulling",
    "waiting" (for its turn or for free space), "paused" (by an operator),
    "failed" (the site will retry) or "does not fit". At other sites, the state
    is "partial" if users have read some of the image there, and otherwise
    "none".

    Transferred is the amount of data that the site received for the image. The
    lines below the table give errors and the reasons for the placement.
    """

    examples = ('image show ubuntu-26.04', 'image show ubuntu-26.04 --watch')
    empty_message = 'No site has a replica of the image.'
    shows_elapsed = False

    def add_arguments(self, parser):
        parser.add_argument(
            'image', metavar='IMAGE', help='Name or ID of the image to show'
        )
        parser.add_argument(
            '--watch',
            action='store_true',
            help='Keep updating the output until all required replicas are '
            'complete. On a terminal the table is redrawn. Otherwise each '
            'change is printed as one line, or with -f json as one object.',
        )

    def run(self, parsed_args):
        if not parsed_args.watch or (
            parsed_args.formatter == 'table'
            and Screen.is_supported(self.app.stdout)
        ):
            return super().run(parsed_args)
        if parsed_args.formatter not in ('table', 'json'):
            raise errors.ConfigurationInvalid(
                f'--watch does not support -f {parsed_args.formatter}: use '
                f'one of the formats table and json'
            )
        for status, changed in self._watch(parsed_args):
            self._print_changes(status, changed, parsed_args)
        return 0

    def take_action(self, parsed_args):
        if parsed_args.watch:
            status = self._watch_in_place(parsed_args)
        else:
            status = self._make_poller(parsed_args)()
        self.report(*_format_warnings(status))
        return self._make_result(parsed_args, status)

    def _make_poller(self, parsed_args):
        """Return a function that fetches the image's replication status."""
        conf = self.app.configuration()
        records, agent = metadata.records(conf), local.local_agent(conf)
        site, known = conf[options.GROUP].site_name, local.known_sites(conf)
        name_or_id = parsed_args.image

        def poll():
            nonlocal name_or_id
            status = operations.find_status(
                records, agent, name_or_id, site, known
            )
            # The image may be renamed while it is watched, so keep its ID.
            name_or_id = status.image
            return status

        return poll

    def _make_result(self, parsed_args, status):
        if parsed_args.formatter == 'table':
            self.notes = list(_format_notes(status))
            return _TABLE_COLUMNS, _make_rows(_make_table_row, status)
        return _DETAIL_KEYS, _make_rows(_make_detail_row, status)

    def _watch(self, parsed_args):
        return operations.watch(
            self._make_poller(parsed_args), lambda: time.sleep(_WATCH_SECONDS)
        )

    def _watch_in_place(self, parsed_args):
        """Redraw the table after each poll, and return the final status."""
        screen = Screen(self.app.stdout)
        for status, _ in self._watch(parsed_args):
            result = self._make_result(parsed_args, status)
            self.notes = [*_format_warnings(status), *self.notes]
            screen.show(self.render(parsed_args, *result))
        screen.clear()
        return status

    def _print_changes(self, status, changed, parsed_args):
        """Print one line for each replica whose progress has changed."""
        now = time.time_ns() // 1000
        for replica in changed:
            if parsed_args.formatter == 'json':
                row = _make_detail_row(replica, now)
                line = json.dumps(
                    {
                        'at': units.moment(now),
                        'image': status.image,
                        **dict(zip(_DETAIL_KEYS, row, strict=True)),
                    }
                )
            else:
                line = _format_log_line(replica, now)
            self.app.stdout.write(f'{output.printable(line)}\n')
        self.app.stdout.flush()


class ImageList(output.Lister):
    """List images and their replication status.

    Only images that have data are listed. Complete At names the sites that
    have a complete replica. Missing At names the sites where the placement
    policy requires a replica that is not complete yet. An image is at risk if
    it has fewer than two replicas, or fewer than its geo_replicas property.
    Replicas at nodes that do not respond, and at draining sites, do not count.
    If the local agent does not respond, At Risk can be unknown ("-").
    """

    examples = ('image list', 'image list --missing --site rennes')
    empty_message = 'No images found.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--missing',
            action='store_true',
            help='List only images that lack a required replica at some site',
        )
        parser.add_argument(
            '--site',
            type=site_names.parse,
            help='List only images that are complete at this site, or with '
            '--missing, images that are missing at this site',
        )
        parser.add_argument(
            '--policy',
            choices=POLICIES,
            help='List only images that have this placement policy',
        )
        parser.add_argument(
            '--at-risk',
            action='store_true',
            help='List only images with fewer than two replicas, or fewer '
            'than their geo_replicas property requires',
        )
        parser.add_argument(
            '--unavailable',
            action='store_true',
            help='List only active images that have had no complete replica '
            'at a reachable node for a minute',
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        selection = operations.ImageFilter(
            parsed_args.missing,
            parsed_args.site,
            parsed_args.policy,
            parsed_args.at_risk,
            operations.find_unavailable(local.local_agent(conf))
            if parsed_args.unavailable
            else None,
        )
        summaries = operations.list_summaries(
            metadata.records(conf),
            local.known_sites(conf),
            selection,
            local.reachable_nodes(conf),
        )
        return _IMAGE_COLUMNS, [
            (
                image.id,
                image.name,
                image.size,
                image.home,
                image.policy,
                ','.join(image.complete_at),
                ','.join(image.missing_at),
                image.at_risk,
            )
            for image in summaries
        ]
