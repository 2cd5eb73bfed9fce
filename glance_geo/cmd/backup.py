# SPDX-License-Identifier: Apache-2.0
"""Commands that back up a node to a directory and restore it from there."""

import contextlib
import dataclasses
from pathlib import Path

from glance_geo.assembly import image_data, local, metadata, stores
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.output import Column, format_count, format_names
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import options, registration, store_options
from glance_geo.core import errors, units
from glance_geo.core.backups import DAY_SECONDS, DEFAULT_RETENTION_DAYS
from glance_geo.core.images.image_info import read_image_info
from glance_geo.disk import open_files
from glance_geo.operations import backup_images, backups, restore
from glance_geo.operations import metadata as metadata_files

_PACK_BYTES = Column('Pack Size', 'pack_bytes', cells.size)
_COPIED_BYTES = Column('Copied', 'copied_bytes', cells.size)
_CREATE_COLUMNS = (
    'Directory',
    'Created At',
    'Records',
    'Packs',
    _PACK_BYTES,
    _COPIED_BYTES,
    'Lost Packs',
    'Unreplicated Images',
    'Repaired Packs',
    'Damaged Images',
    # The table shows a count, because at an edge site this list has most
    # images of the cloud.
    Column('Not Covered', 'not_covered', lambda ids: str(len(ids))),
    'Deleted Images',
    'Lost Deleted Images',
    'Damaged Metadata',
)
_RESTORE_COLUMNS = (
    'Created At',
    'Records',
    'Packs',
    _COPIED_BYTES,
    'Images',
    'Incarnation',
    'Needs Catch Up',
    'Rejected',
)


class _BackupCommand(output.ShowOne):
    """A command whose arguments select a backup and its parts.

    :cvar data_help: the help of ``--data``
    :cvar path_help: the help of the positional argument
    """

    data_help = ''
    path_help = 'Directory that holds the backup'

    def add_arguments(self, parser):
        parser.add_argument(
            'directory', metavar='PATH', type=Path, help=self.path_help
        )
        parser.add_argument(
            '--data',
            choices=('packs', 'none'),
            default='packs',
            help=self.data_help,
        )
        parser.add_argument(
            '--no-metadata',
            action='store_true',
            help='Include only the chunk store. Use this if the metadata '
            'backend has its own backup tools, or if only the chunk store was '
            'lost.',
        )

    def _read_configuration(self, parsed_args):
        """Return the configuration, if it permits the chosen arguments."""
        conf = self.app.configuration()
        registration.register(conf)
        options.check_site(conf)
        if parsed_args.no_metadata:
            if parsed_args.data == 'none':
                raise errors.ConfigurationInvalid(
                    '--no-metadata with --data none leaves nothing to do: '
                    'omit one of the two options'
                )
        elif conf[options.GROUP].metadata_backend == options.SQL:
            raise errors.ConfigurationInvalid(
                'this command cannot include the metadata, because '
                "[glance_geo] metadata_backend = sql stores it in Glance's "
                "database. Use that database's own tools for the metadata, "
                'and --no-metadata for the chunk store of this node'
            )
        return conf


class BackupCreate(_BackupCommand):
    """Back up this node's metadata and image data.

    The command can run while glance-api and the agent are running. It saves
    the metadata, and then the packs (data files) of the chunk store. If the
    directory already has a backup, only new packs are copied, and the old
    backup stays valid until the new backup is complete.

    A backup with metadata and image data keeps deleted images for a retention
    period. Use "backup restore --image" to recover them.

    The backup contains the images of all projects, so keep it private. It does
    not contain keys or configuration files.

    Every chunk in the backup is verified, and damaged packs are copied again.
    Images that the backup cannot restore are listed as not covered. Exits with
    status 1 if this node has lost data of an image, or if damage to the
    previous backup may have destroyed a deleted image.
    """

    examples = (
        'backup create /mnt/backup/paris',
        'backup create /mnt/backup/paris-metadata --data none',
    )

    data_help = (
        'Image data to back up: "packs" for the chunk store (default), or '
        '"none" to rely on the replicas at other sites'
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            '--retention-days',
            type=int,
            metavar='DAYS',
            help='Days to keep a deleted image, counted from the first backup '
            'after its deletion. 0 removes all deleted images. (default: the '
            f'last value for this directory, or {DEFAULT_RETENTION_DAYS})',
        )
        confirmation.add_argument(parser)

    def _check_retention(self, parsed_args):
        days = parsed_args.retention_days
        if days is None:
            return
        if days < 0:
            raise errors.ConfigurationInvalid(
                f'--retention-days {days} is negative: give 0 or more days'
            )
        if parsed_args.no_metadata or parsed_args.data == 'none':
            raise errors.ConfigurationInvalid(
                '--retention-days requires metadata and image data: omit '
                '--no-metadata and --data none'
            )
        previous = backups.read(parsed_args.directory)
        if previous and days < previous.retention_days:
            confirmation.confirm(
                self.app,
                parsed_args,
                'This shortens the retention period from '
                f'{previous.retention_days} to {format_count(days, "day")}, '
                'and permanently removes older deleted images.',
            )

    def take_action(self, parsed_args):
        self._check_retention(parsed_args)
        conf = self._read_configuration(parsed_args)
        directory = parsed_args.directory
        with_packs = parsed_args.data == 'packs'
        if with_packs and store_options.geo_store(conf) is None:
            raise errors.ConfigurationInvalid(
                'cannot back up image data, because enabled_backends has no '
                'store of type geo: use --data none to back up only metadata'
            )
        store = stores.chunk_store(conf) if with_packs else None
        try:
            if parsed_args.no_metadata:
                result = self._create(conf, parsed_args, None, store)
            else:
                with metadata.metadata_reader(
                    conf, conf[options.GROUP].metadata_backend
                ) as records:
                    result = self._create(conf, parsed_args, records, store)
        finally:
            if store is not None:
                store.close()
        self.report(*_format_warnings(result))
        if (
            result.lost_packs
            or result.damaged_images
            or result.lost_deleted
            or result.damaged_metadata
        ):
            self.exit_code = 1
        return _CREATE_COLUMNS, (str(directory), *dataclasses.astuple(result))

    @staticmethod
    def _create(conf, parsed_args, records, store):
        return backups.create(
            parsed_args.directory,
            conf[options.GROUP].site_name,
            options.node_name(conf),
            records,
            store,
            ProgressBars(),
            ProgressBars(in_bytes=True),
            image_data.site_records(conf) if records is None else None,
            parsed_args.retention_days,
            reachable=local.reachable_nodes(conf),
        )


def _format_warnings(result):
    """Yield a message with advice for each gap or repair in a new backup."""
    if result.repaired_packs:
        packs = format_count(len(result.repaired_packs), 'damaged pack')
        yield (
            f'Replaced {packs} of the previous backup. Check the backup disk.'
        )
    for name in result.damaged_metadata:
        yield (
            f'The file {name} of the previous backup was missing or damaged, '
            'so any deleted images in it were not kept. Check the backup disk.'
        )
    for image in result.lost_deleted:
        yield (
            f'The backup has lost data of the deleted image {image}. Check '
            'the backup disk.'
        )
    not_covered = set(result.not_covered)
    for image in result.damaged_images:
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
            f'The backup does not cover the data of '
            f'{format_count(len(not_covered), "image")} '
            f'({", ".join(result.not_covered)}).'
        )
    if result.lost_packs:
        packs = format_count(len(result.lost_packs), 'pack')
        yield (
            f'Could not back up {packs}: missing or truncated in the chunk '
            f'store. Run "glance-geo store check --repair" to download the '
            f'data from other sites. Everything else was backed up.'
        )
    if result.only_here:
        images = format_count(len(result.only_here), 'image')
        yield (
            f'This backup has no image data, and no other reachable site has '
            f'a complete replica of {images} '
            f'({format_names(result.only_here)}). Use --data packs to protect '
            f'that data.'
        )


class BackupList(output.Lister):
    """List the images in a backup, including deleted images.

    Has Data shows whether the image's data was complete and intact when the
    backup was made. Only those images can be restored with "backup restore
    --image". Images without data in a geo store are not listed.
    """

    examples = ('backup list /mnt/backup/paris --deleted',)
    empty_message = 'The backup has no matching images.'

    def add_arguments(self, parser):
        parser.add_argument(
            'directory',
            metavar='DIR',
            type=Path,
            help='Directory that holds the backup',
        )
        parser.add_argument(
            '--deleted',
            action='store_true',
            help='List only images that were deleted before the last backup',
        )

    def take_action(self, parsed_args):
        backup = _select_with_metadata(parsed_args.directory)
        reader = backup_images.BackupImageReader(parsed_args.directory)
        period = backup.retention_days * DAY_SECONDS
        expiry = {
            image: units.moment((since + period) * 1_000_000)
            for image, since in backup.deleted_since.items()
        }
        covered = set(backup.covered)
        rows = [
            (
                info.image,
                info.name,
                info.owner,
                info.size,
                info.image in covered,
                info.image in expiry,
                expiry.get(info.image),
            )
            for info in map(read_image_info, reader.read(backup))
            if info.image in expiry or not parsed_args.deleted
        ]
        for name in reader.damaged:
            self.exit_code = 1
            self.report(
                f'The list is incomplete, because the backup file {name} is '
                'missing or damaged. Check the backup disk.'
            )
        size = Column('Size', 'size', cells.size)
        return (
            'ID',
            'Name',
            'Owner',
            size,
            'Has Data',
            'Deleted',
            'Kept Until',
        ), rows


def _select_with_metadata(directory):
    backup = restore.select_backup(directory, True, True)
    if backup.metadata is None:
        raise errors.BackupInvalid(
            f'the backup in {directory} does not describe its images: use a '
            'backup that was created without --no-metadata'
        )
    return backup


class BackupRestore(_BackupCommand):
    """Restore this node, images or metadata from a backup.

    With --image, the command recovers images under new IDs while the services
    are running, also if the images were deleted. The backup may be that of any
    node. The command is safe to run again, and exits with status 1 if an image
    cannot be restored.

    Without --image, the command restores the whole node.
    Stop glance-api and the agent of this node first. The command verifies all
    files of the backup before it changes anything. It fails if the node has
    data that is newer than the backup, unless you give --merge. If the command
    is interrupted, run it again.

    If there are other sites, the restored site rejects writes until it has
    received their changes, including deletions.

    If PATH is a metadata file, --merge is required. The command then merges
    the records of the file into this site while the services are running, and
    is safe to run again. The file may be that of any site.

    Warning: the signatures in a backup are not verified. A core site signs the
    restored records, so all sites accept them. Do not restore a file from an
    edge site that may be compromised.
    """

    examples = (
        'backup restore /mnt/backup/paris --dry-run',
        'backup restore /mnt/backup/paris',
        'backup restore /mnt/backup/paris --image ID',
        'backup restore unseen.geo --merge',
    )

    path_help = (
        'Directory that holds the backup, or one metadata file: '
        'metadata-*.geo in a backup, or the file that "site bootstrap" wrote'
    )
    data_help = (
        'Image data to restore: "packs" for the chunk store, if the backup '
        'has it (default), or "none" to leave the chunk store unchanged'
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            '--dry-run',
            action='store_true',
            help='Verify the backup, and show what would be restored and what '
            'prevents the restore. This also works while the node is running.',
        )
        parser.add_argument(
            '--merge',
            action='store_true',
            help='Restore even if the node has data that is newer than the '
            'backup. The newer data is kept, and the missing data is added.',
        )
        parser.add_argument(
            '--image',
            action='append',
            metavar='ID',
            help='Restore only this image, under a new ID. Can be given more '
            'than once. "backup list" shows the IDs.',
        )
        confirmation.add_argument(parser)

    def _restore_images(self, conf, parsed_args):
        from glance_geo.assembly import image_restore

        if (
            parsed_args.merge
            or parsed_args.no_metadata
            or parsed_args.data == 'none'
        ):
            raise errors.ConfigurationInvalid(
                '--merge, --no-metadata and --data none apply only to the '
                'restore of a whole node: omit them, or omit --image'
            )
        backup = _select_with_metadata(parsed_args.directory)
        with image_restore.open_restorer(conf) as restorer:
            result = restorer.restore(
                parsed_args.directory,
                backup,
                parsed_args.image,
                parsed_args.dry_run,
                ProgressBars(in_bytes=True),
            )
        for image, reason in result.failed.items():
            self.exit_code = 1
            self.report(f'Cannot restore image {image}: {reason}.')
        heading = 'Would Restore' if parsed_args.dry_run else 'Restored'
        return (
            Column(heading, 'restored', _format_new_ids),
            Column('Already Restored', 'already_restored', _format_new_ids),
            Column('Failed', 'failed', lambda ids: '\n'.join(ids) or '-'),
        ), dataclasses.astuple(result)

    def take_action(self, parsed_args):
        conf = self._read_configuration(parsed_args)
        path = parsed_args.directory
        if path.exists() and not path.is_dir():
            return _merge_file(conf, parsed_args)
        if parsed_args.image:
            return self._restore_images(conf, parsed_args)
        return self._restore_node(conf, parsed_args)

    def _restore_node(self, conf, parsed_args):
        directory = parsed_args.directory
        backup = restore.select_backup(
            directory, not parsed_args.no_metadata, parsed_args.data == 'packs'
        )
        if not parsed_args.dry_run:
            # Ask first, so that the checks below are not out of date.
            confirmation.confirm(
                self.app,
                parsed_args,
                f'This restores node {options.node_name(conf)} from the '
                f'backup of {backup.made}.',
            )
            local.require_agent_stopped(conf)
        backups.verify(directory, backup, ProgressBars(in_bytes=True))
        node = _make_restore_target(conf, backup)
        with (
            metadata.present_records(conf)
            if backup.metadata
            else contextlib.nullcontext()
        ) as existing_records:
            blockers = [
                *_find_open_files(conf, node),
                *restore.find_blockers(
                    directory,
                    backup,
                    node,
                    existing_records,
                    parsed_args.merge,
                ),
            ]
        if parsed_args.dry_run:
            return _make_dry_run_result(conf, backup, blockers)
        if blockers:
            raise errors.ConfigurationInvalid('; '.join(blockers))
        result = restore.restore(
            directory,
            backup,
            node,
            ProgressBars(),
            ProgressBars(in_bytes=True),
        )
        if backup.packs is not None:
            stores.accept_disk(conf)
        if result.rejected:
            self.exit_code = 1
            self.report(
                f'Could not restore '
                f'{format_count(len(result.rejected), "invalid record")} '
                f'({format_names(result.rejected)}): see "glance-geo '
                f'quarantine list". Everything else was restored.'
            )
        if result.needs_catch_up:
            self.report(
                'Start the agent and glance-api. The site accepts writes '
                'again when it has caught up with another site. If no other '
                'site is reachable, "glance-geo site resume" allows writes.'
            )
        return _RESTORE_COLUMNS, dataclasses.astuple(result)


def _merge_file(conf, parsed_args):
    """Merge one metadata file into this site; return the columns and row."""
    path = str(parsed_args.directory)
    if not parsed_args.merge or parsed_args.image or parsed_args.no_metadata:
        raise errors.ConfigurationInvalid(
            f'{path} is a file, whose records can only be merged into this '
            'site: give --merge without --image and --no-metadata, or specify '
            'the directory of a backup'
        )
    if parsed_args.dry_run:
        return ('Records',), (metadata_files.check_file(path),)
    result = metadata_files.import_file(
        metadata.installed_data_api(conf).records, path, ProgressBars()
    )
    return ('Records', 'Changed'), (result.records, result.changed)


def _format_new_ids(ids):
    return '\n'.join(f'{old} as {new}' for old, new in ids.items()) or '-'


def _find_open_files(conf, node):
    """Return a message for each process that uses the files to be replaced.

    Such a process would keep writing to files that are no longer read, and
    would report success to its clients.
    """
    paths = filter(None, (node.store, options.database_file(conf)))
    return [
        f'{user.name} (process {user.process}) has {user.path} open: stop it'
        for user in open_files.find_open_files(paths)
    ]


def _make_restore_target(conf, backup):
    """Return the description of this node that the restore needs."""
    store_name, directory, owner = '', '', ''
    if backup.packs is not None:
        store_name, directory = store_options.store_directory(conf)
        owner = store_options.store_owner(conf, store_name)
    return restore.RestoreTarget(
        options.node_name(conf),
        directory,
        owner,
        lambda: metadata.records(conf),
        lambda: image_data.referenced_image_data(conf, store_name),
    )


def _make_dry_run_result(conf, backup, blockers):
    if local.local_agent(conf).runs():
        blockers = ['the agent of this node is running', *blockers]
    return ('Created At', 'Records', 'Packs', _PACK_BYTES, 'Blockers'), (
        backup.made,
        backup.records,
        len(backup.packs or ()),
        backup.pack_bytes,
        blockers,
    )
