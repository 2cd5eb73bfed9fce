# SPDX-License-Identifier: Apache-2.0
"""The command that copies an existing Glance's images into the geo store."""

import collections
import dataclasses
import sys
import textwrap

from glance_geo.assembly import metadata
from glance_geo.cmd import arguments, cells, output
from glance_geo.cmd.output import Column, format_count
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import options
from glance_geo.core import errors

_DETAIL_WIDTH = 44


def _wrap_detail(text):
    return textwrap.fill(text, _DETAIL_WIDTH, break_on_hyphens=False)


_COLUMNS = (
    'ID',
    'Name',
    Column('Size', 'size', cells.size),
    'State',
    Column('Detail', 'detail', _wrap_detail),
)


class StoreAdopt(output.Lister):
    """Copy images from another Glance store into the geo store.

    Each image is verified against its os_hash_value. The command can run while
    glance-api is running. If it is interrupted, run it again. Nothing is
    deleted unless you give --delete-old.

    The output lists the images that need attention. Exits with status 2 if
    there are any.
    """

    examples = (
        'store adopt --from file --database mysql+pymysql://glance@db/glance',
        'store adopt --from file --dry-run --all',
        'store adopt --from file --delete-old',
    )
    empty_message = 'No images need attention.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--from',
            dest='store',
            required=True,
            metavar='STORE',
            help='Name of the store to copy from, as listed in the option '
            'enabled_backends',
        )
        parser.add_argument(
            '--database',
            metavar='URL',
            help='First migrate the metadata from this SQL database of a '
            'stopped Glance. The database is not modified. With "-", the URL '
            'is read from standard input, which hides its password from '
            'other users.',
        )
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            help='Process only the data of this image (name or ID); can be '
            'given more than once',
        )
        for flag, text in (
            ('--metadata-only', 'With --database, copy no image data'),
            ('--include-deactivated', 'Also copy deactivated images'),
            (
                '--delete-old',
                'Instead of copying, verify the images that were copied '
                'earlier, and delete them from the old store',
            ),
            (
                '--dry-run',
                'Show the planned actions without changing anything or '
                'reading image data',
            ),
            ('--all', 'Also list the images that need no attention'),
        ):
            parser.add_argument(flag, action='store_true', help=text)

    def take_action(self, parsed_args):
        if parsed_args.database and (
            parsed_args.dry_run or parsed_args.delete_old
        ):
            raise errors.ConfigurationInvalid(
                '--database writes metadata, so it cannot be combined with '
                '--dry-run or --delete-old: omit --database'
            )
        if parsed_args.metadata_only and not parsed_args.database:
            raise errors.ConfigurationInvalid(
                '--metadata-only needs the database to migrate: add --database'
            )
        outcomes = list(self._adopt(self.app.configuration(), parsed_args))
        if not parsed_args.metadata_only:
            self.report(_format_summary(parsed_args.store, outcomes))
        problems = [outcome for outcome in outcomes if outcome.is_problem]
        self.exit_code = 2 if problems else 0
        return _COLUMNS, map(
            _make_row, outcomes if parsed_args.all else problems
        )

    def _adopt(self, conf, parsed_args):
        """Copy or delete the selected images, and yield each outcome."""
        from glance_geo.assembly import adoption

        progress, dry_run = ProgressBars(in_bytes=True), parsed_args.dry_run
        with adoption.open_adoption(conf, parsed_args.store) as (
            copier,
            deleter,
        ):
            if parsed_args.database:
                yield from self._migrate(conf, parsed_args.database)
            if parsed_args.metadata_only:
                return
            # Names can be resolved only after the metadata has been migrated.
            records = copier.records
            ids = [
                arguments.resolve_image_id(records, image, records.site)
                for image in parsed_args.image
            ]
            if parsed_args.delete_old:
                yield from deleter.run(ids, dry_run, progress)
            else:
                yield from copier.run(
                    ids, parsed_args.include_deactivated, dry_run, progress
                )

    def _migrate(self, conf, url):
        """Migrate a Glance database, and return the outcomes of failures."""
        from glance_geo.operations.adoption import copier

        if url == '-':
            url = sys.stdin.readline().strip()
        # The database can contain the metadata backend's tables too.
        url = f'sql+{url.removeprefix("sql+")}'
        backend_url = conf[options.GROUP].metadata_backend
        with (
            metadata.metadata_source(conf, url) as source,
            metadata.metadata_target(conf, backend_url) as target,
        ):
            result = copier.migrate(source, target, ProgressBars())
        self.report(
            f'The metadata is migrated '
            f'({format_count(result.created, "new record")}). You can now '
            f'start glance-api.'
        )
        if result.differing:
            self.report(
                f'Kept the local version of '
                f'{format_count(len(result.differing), "existing record")}, '
                f'which differs from the database: '
                f'{output.format_names(result.differing)}'
            )
        return result.problems


def _make_row(outcome):
    *image, state, detail = dataclasses.astuple(outcome)
    return *image, state.value, detail


def _format_summary(store, outcomes):
    """Return the number and total size of the images in each state."""
    sizes_by_state = collections.defaultdict(list)
    for outcome in outcomes:
        sizes_by_state[outcome.state].append(outcome.size)
    totals = ', '.join(
        f'{len(sizes)} {state} ({cells.size(sum(sizes))})'
        for state, sizes in sorted(sizes_by_state.items())
    )
    return f'Images of store {store}: {totals or "none"}.'
