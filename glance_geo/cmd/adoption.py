# SPDX-License-Identifier: Apache-2.0
"""The command that takes over the images of an existing Glance."""

import collections
import dataclasses
import textwrap

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import options
from glance_geo.core import errors

_DETAIL_WIDTH = 44


class StoreAdopt(output.Lister):
    """Copy the images of another store of this site into the geo store.

    Each is verified against its os_hash_value. May run beside glance-api, and
    may be interrupted and run again. Nothing is deleted without --delete-old.
    Lists the images that need attention, and exits with 2 if there are any.
    """

    examples = (
        'store adopt --from file --database mysql+pymysql://glance@db/glance',
        'store adopt --from file --dry-run --all',
        'store adopt --from file --delete-old',
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--from',
            dest='store',
            required=True,
            metavar='STORE',
            help='the old store, by its name in enabled_backends',
        )
        parser.add_argument(
            '--database',
            metavar='URL',
            help='first migrate the metadata from this SQL database of a '
            'Glance that is stopped; it is only read',
        )
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            metavar='ID',
            help='only the data of this image (may be repeated)',
        )
        for flag, text in (
            ('--include-deactivated', 'copy deactivated images too'),
            (
                '--delete-old',
                'instead of copying, verify the images that were copied '
                'before once more, and delete them from the old store',
            ),
            ('--dry-run', 'change nothing, and read no image data'),
            ('--all', 'also list the images that need no attention'),
        ):
            parser.add_argument(flag, action='store_true', help=text)
        return parser

    def take_action(self, parsed_args):
        if parsed_args.database and (
            parsed_args.dry_run or parsed_args.delete_old
        ):
            raise errors.ConfigurationInvalid(
                '--database writes metadata, and is for the run that copies; '
                'leave it out with --dry-run and --delete-old'
            )
        found = list(self._outcomes(self.app.configuration(), parsed_args))
        self.say(_summary(parsed_args.store, found))
        problems = [each for each in found if each.is_problem]
        self.exit_code = 2 if problems else 0
        return ('ID', 'Name', 'Size', 'State', 'Detail'), [
            _row(each, parsed_args.formatter == 'table')
            for each in (found if parsed_args.all else problems)
        ]

    def _outcomes(self, conf, asked):
        from glance_geo.assembly import adoption

        bars = Bars(in_bytes=True)
        with adoption.opened(conf, asked.store) as (copier, deleter):
            if asked.database:
                yield from self._migrate(conf, asked.database)
            if asked.delete_old:
                yield from deleter.run(asked.image, asked.dry_run, bars)
            else:
                yield from copier.run(
                    asked.image, asked.include_deactivated, asked.dry_run, bars
                )

    def _migrate(self, conf, url):
        from glance_geo.operations.adoption import copier

        here = conf[options.GROUP].metadata_backend
        with (
            metadata.metadata_source(conf, url) as source,
            metadata.metadata_target(conf, here) as target,
        ):
            done = copier.migrate(source, target, Bars())
        self.say(
            f'Metadata is migrated ({done.created} new records); glance-api '
            f'may be started.'
        )
        if done.differing:
            self.say(
                f'{len(done.differing)} records were here already, differ '
                f'from the database, and stay as they are here: '
                f'{output.named(done.differing)}'
            )
        return done.problems


def _row(outcome, for_people):
    *image, state, detail = dataclasses.astuple(outcome)
    if for_people:
        detail = textwrap.fill(detail, _DETAIL_WIDTH, break_on_hyphens=False)
    return *image, state.value, detail


def _summary(store, outcomes):
    sizes = collections.defaultdict(list)
    for each in outcomes:
        sizes[each.state].append(each.size)
    said = ', '.join(
        f'{len(its)} {state} ({sum(its) / 2**20:,.0f} MiB)'
        for state, its in sorted(sizes.items())
    )
    return f'Images of store {store}: {said or "metadata lists none"}.'
