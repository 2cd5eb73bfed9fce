# SPDX-License-Identifier: Apache-2.0
"""Commands that back a node up, and make it anew from a backup."""

import contextlib
import dataclasses
from pathlib import Path

from glance_geo.assembly import image_data, local, metadata, stores
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import options, registration, store_options
from glance_geo.core import errors
from glance_geo.disk import open_files
from glance_geo.operations import backups, restore


class _OnFolder(output.ShowOne):
    """A command on a backup, or a part of it."""

    bits_help = ''

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('folder', metavar='FOLDER', type=Path)
        parser.add_argument(
            '--data',
            choices=('packs', 'none'),
            default='packs',
            help=self.bits_help,
        )
        parser.add_argument(
            '--no-metadata',
            action='store_true',
            help='the chunk store alone: for engines that are backed up and '
            'restored with their own tools, and where only the chunk store '
            'was lost',
        )
        return parser

    def _conf(self, parsed_args):
        """Return the configuration, if it fits what is asked for."""
        conf = self.app.configuration()
        registration.register(conf)
        options.check_site(conf)
        if parsed_args.no_metadata:
            if parsed_args.data == 'none':
                raise errors.ConfigurationInvalid(
                    '--no-metadata --data none leaves nothing to do'
                )
        elif conf[options.GROUP].metadata_backend == options.SQL:
            raise errors.ConfigurationInvalid(
                "[glance_geo] metadata_backend = sql: metadata is in Glance's "
                "own database, which that database's own tools back up and "
                'restore; for the chunk store of this node use --no-metadata'
            )
        return conf


class BackupCreate(_OnFolder):
    """Back this node up into a folder, while it runs.

    Metadata first, then the packs of the chunk store. Repeated on the same
    folder it copies only packs that are new, and the backup that is there
    counts until the next one is whole. The folder holds the images of all
    projects: keep it private. Keys and configuration are not in it.

    Every chunk in the backup is verified, and damaged packs are copied again.
    Images that the backup cannot restore are listed as not covered. Exits with
    status 1 if this node has lost data of an image.
    """

    examples = ('backup create /mnt/backup/paris',)

    bits_help = (
        'packs: with the bits of images (default); none: without, they come '
        'again from other sites'
    )

    def take_action(self, parsed_args):
        conf = self._conf(parsed_args)
        with_packs = parsed_args.data == 'packs'
        if with_packs and store_options.geo_store(conf) is None:
            raise errors.ConfigurationInvalid(
                'enabled_backends names no store of type geo, whose packs '
                'could be saved: --data none saves metadata alone'
            )
        store = stores.chunk_store(conf) if with_packs else None
        try:
            if parsed_args.no_metadata:
                done = self._create(conf, parsed_args.folder, None, store)
            else:
                with metadata.metadata_reader(
                    conf, conf[options.GROUP].metadata_backend
                ) as records:
                    done = self._create(
                        conf, parsed_args.folder, records, store
                    )
        finally:
            if store is not None:
                store.close()
        self.say(*_lacking(done))
        self.exit_code = 1 if done.lost_packs or done.damaged_images else 0
        shown = {'folder': str(parsed_args.folder), **dataclasses.asdict(done)}
        if parsed_args.formatter == 'table':
            # At an edge site, this list has most images of the cloud.
            shown['not_covered'] = len(done.not_covered)
        return tuple(shown), tuple(shown.values())

    @staticmethod
    def _create(conf, folder, records, store):
        return backups.create(
            folder,
            conf[options.GROUP].site_name,
            options.node_name(conf),
            records,
            store,
            Bars(),
            Bars(in_bytes=True),
            image_data.site_records(conf) if records is None else None,
        )


def _lacking(done):
    """Yield what the backup lacks, with advice."""
    if done.repaired_packs:
        yield (
            f'{len(done.repaired_packs)} packs of the previous backup were '
            f'damaged and have been copied again. Check the backup disk.'
        )
    not_covered = set(done.not_covered)
    for image in done.damaged_images:
        yield f'This node has lost data of image {image}. ' + (
            'The backup does not have it either: run "glance-geo store check '
            '--read-data --repair", then back up again.'
            if image in not_covered
            else 'The backup still has it: run "glance-geo store check '
            '--read-data --repair", or "glance-geo backup restore --merge" if '
            'no other site has the image.'
        )
    if not_covered:
        yield (
            f'The backup does not cover the data of {len(not_covered)} images '
            f'({output.named(done.not_covered)}). "-f json" lists all of them.'
        )
    if done.lost_packs:
        yield (
            f'{len(done.lost_packs)} packs are missing in the chunk store, or '
            f'cut short: "glance-geo store check --repair" fetches what they '
            f'held from other sites. All else is in the backup.'
        )
    if done.only_here:
        yield (
            f'No other site is known to hold {len(done.only_here)} images '
            f'whole: their bits are in no backup without packs '
            f'({output.named(done.only_here)}).'
        )


class BackupRestore(_OnFolder):
    """Make this node anew from a backup, where its data was lost.

    All files are verified first. What is here must not be newer than the
    backup, but with --merge. May be repeated after it was cut off. The site
    goes on under a new name for its writes; where there are other sites it
    takes in what they have, deletions too, before it writes. Stop glance-api
    and the agent of this node before.
    """

    examples = ('backup restore /mnt/backup/paris --dry-run',)

    bits_help = (
        'packs: with the bits of images, if the backup has them (default); '
        'none: without, the chunk store stays as it is'
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--dry-run',
            action='store_true',
            help='verify the backup, and say what would be done, and what is '
            'in the way; also while the node runs',
        )
        parser.add_argument(
            '--merge',
            action='store_true',
            help='also where something is newer than the backup: it stays, '
            'and what is missing comes back beside it',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self._conf(parsed_args)
        folder = parsed_args.folder
        backup = restore.chosen(
            folder, not parsed_args.no_metadata, parsed_args.data == 'packs'
        )
        if not parsed_args.dry_run:
            local.refuse_running_agent(conf)
        backups.verify(folder, backup, Bars(in_bytes=True))
        node = _node(conf, backup)
        with (
            metadata.present_records(conf)
            if backup.metadata
            else contextlib.nullcontext()
        ) as present:
            found = [
                *_users(conf, node),
                *restore.obstacles(
                    folder, backup, node, present, parsed_args.merge
                ),
            ]
        if parsed_args.dry_run:
            return _planned(conf, backup, found)
        if found:
            raise errors.ConfigurationInvalid('; '.join(found))
        done = restore.restore(
            folder, backup, node, Bars(), Bars(in_bytes=True)
        )
        if done.rejected:
            self.exit_code = 1
            self.say(
                f'{len(done.rejected)} invalid records were not restored '
                f'({output.named(done.rejected)}): see "glance-geo quarantine '
                f'list". Everything else was restored.'
            )
        if done.waits:
            self.say(
                'Start the agent and glance-api. The site writes again when '
                'it has taken in what another site has; "glance-geo site '
                'resume" lets it write without.'
            )
        shown = dataclasses.asdict(done)
        return tuple(shown), tuple(shown.values())


def _users(conf, node):
    """Return who uses what is to be made anew: it would go on writing to files
    that nobody reads any more, and tell its clients that all is well."""
    paths = filter(None, (node.store, options.database_file(conf)))
    return [
        f'{each.name} (process {each.process}) has {each.path} open: stop it'
        for each in open_files.users(paths)
    ]


def _node(conf, backup):
    """Return this node, as a backup is put back on it."""
    name, folder, owner = '', '', ''
    if backup.packs is not None:
        name, folder = store_options.store_folder(conf)
        owner = store_options.store_owner(conf, name)
    return restore.Node(
        options.node_name(conf),
        folder,
        owner,
        lambda: metadata.records(conf),
        lambda: image_data.known(conf, name),
    )


def _planned(conf, backup, found):
    """Return what would be restored, and what is in the way."""
    if local.local_agent(conf).runs():
        found = ['the agent of this node is running', *found]
    return ('made', 'records', 'packs', 'pack_bytes', 'in_the_way'), (
        backup.made,
        backup.records,
        len(backup.packs or ()),
        backup.pack_bytes,
        found,
    )
