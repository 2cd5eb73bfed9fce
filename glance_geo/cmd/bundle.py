# SPDX-License-Identifier: Apache-2.0
"""Commands that move images to a disconnected site on removable media."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import agent, local, metadata, stores
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column, format_count, format_names
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import agent_options, options, store_options
from glance_geo.core import site_names
from glance_geo.operations import (
    bundle_import,
    bundles,
    images,
    site_inventory,
)

_CREATE_COLUMNS = (
    'Directory',
    'Site',
    'Images',
    'Records',
    'Chunks',
    Column('Chunk Data', 'chunk_bytes', cells.size),
    Column('Reused', 'reused_bytes', cells.size),
    'Incomplete',
    'Omitted',
)
_IMPORT_COLUMNS = (
    'Created By',
    'Created At',
    'Images',
    'Rejected',
    'Incomplete',
    'Records',
    Column('Stored', 'stored_bytes', cells.size),
    'Damaged',
    'Space Error',
    'Stale Reason',
)


class _BundleCommand(output.ShowOne):
    """A command whose argument is the directory of a bundle.

    :cvar dry_run_help: the help of ``--dry-run``
    """

    dry_run_help = ''

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'directory',
            metavar='DIR',
            type=Path,
            help='Directory that holds the bundle',
        )
        parser.add_argument(
            '--dry-run', action='store_true', help=self.dry_run_help
        )
        return parser


class BundleCreate(_BundleCommand):
    """Export images for a site that has no network link.

    A bundle is a directory that you carry to the other site and import there.
    It contains the metadata that the site lacks, and the data of the images
    that the placement policy requires there. Data that the site already has,
    according to its last report or to the --inventory file, is left out.

    This site signs the bundle. The bundle contains images of all projects, so
    keep it private. Run the command again with the same directory to resume or
    update the bundle. Exits with status 1 if an image is incomplete or was
    omitted.
    """

    examples = ('bundle create --for rennes /media/usb/rennes',)

    dry_run_help = 'Estimate the size of the bundle, and write nothing'

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--for',
            dest='site',
            required=True,
            metavar='SITE',
            type=site_names.parse,
            help='Site that will import the bundle',
        )
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            metavar='IMAGE',
            help='Also include this image (name or ID), which the placement '
            'policy allows but does not require at the importing site; can be '
            'given more than once',
        )
        parser.add_argument(
            '--inventory',
            type=Path,
            metavar='FILE',
            help='File from "bundle inventory" that lists the data which the '
            'importing site already has',
        )
        parser.add_argument(
            '--fetch',
            action='store_true',
            help='First download from other sites any image of the bundle '
            'that is incomplete on this node',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        builder = bundles.BundleBuilder(
            conf[options.GROUP].site_name,
            metadata.records(conf),
            store,
            {name for name, _, _ in agent_options.peers(conf)},
        )
        try:
            result = self._build(conf, builder, parsed_args)
        finally:
            store.close()
        self.report(*_format_create_warnings(result))
        self.exit_code = 1 if result.unavailable or result.omitted else 0
        return _CREATE_COLUMNS, (
            str(parsed_args.directory),
            *dataclasses.astuple(result),
        )

    def _build(self, conf, builder, parsed_args):
        """Write the bundle, or with --dry-run only estimate its size."""
        site, inventory = parsed_args.site, None
        if parsed_args.inventory is not None:
            inventory = site_inventory.read(parsed_args.inventory, site)
        extra_ids = [
            images.find(
                metadata.records(conf), image, conf[options.GROUP].site_name
            ).id
            for image in parsed_args.image
        ]
        plan = builder.plan(site, extra_ids, inventory)
        if parsed_args.dry_run:
            return builder.estimate(site, plan)
        if parsed_args.fetch and plan.unavailable:
            failures = builder.fetch(
                plan, local.local_agent(conf), ProgressBars()
            )
            for image_id, reason in failures.items():
                self.report(f'Could not download image {image_id}: {reason}')
            plan = builder.plan(site, extra_ids, inventory)
        return builder.create(
            parsed_args.directory,
            site,
            plan,
            agent.credentials(conf).signer,
            inventory,
            ProgressBars(),
            ProgressBars(in_bytes=True),
        )


def _format_images(ids):
    return f'{format_count(len(ids), "image")} ({format_names(ids)})'


def _format_create_warnings(result):
    """Yield a message with advice for the data that a new bundle lacks."""
    if result.unavailable:
        yield (
            'This node has no complete replica of '
            f'{_format_images(result.unavailable)}, so the bundle has only '
            'the data that is present. Use --fetch to download the rest '
            'from other sites first.'
        )
    if result.omitted:
        yield (
            f'The medium has no free space for '
            f'{_format_images(result.omitted)}. Create another bundle on a '
            f'second medium, or after this bundle has been imported.'
        )


class BundleImport(_BundleCommand):
    """Import a bundle that another site created for this site.

    The command can run while glance-api and the agent are running. The agent
    reports the new replicas to the other sites when they are reachable. If the
    command is interrupted, run it again to resume. Exits with status 1 if an
    image is incomplete or a file of the bundle is damaged.
    """

    examples = ('bundle import /media/usb/rennes',)

    dry_run_help = (
        'Verify the signature of the bundle and show what would be imported, '
        'without importing anything'
    )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        store_name, _ = store_options.store_directory(conf)
        node = bundle_import.ImportTarget(
            conf[options.GROUP].site_name,
            metadata.records(conf),
            store,
            conf[store_name].geo_dedup_scope == 'site',
        )
        try:
            bundle = bundle_import.open_bundle(
                parsed_args.directory,
                node,
                agent.credentials(conf).signer,
                agent.admission_check(conf),
            )
            result = (
                bundle_import.plan_import(bundle, node)
                if parsed_args.dry_run
                else bundle_import.import_bundle(
                    bundle,
                    node,
                    local.local_agent(conf),
                    ProgressBars(),
                    ProgressBars(in_bytes=True),
                )
            )
        finally:
            store.close()
        self.report(*_format_import_warnings(result))
        self.exit_code = 1 if result.damaged or result.incomplete else 0
        return _IMPORT_COLUMNS, dataclasses.astuple(result)


def _format_import_warnings(result):
    """Yield a message with advice for each problem of an import."""
    if result.damaged:
        files = format_count(len(result.damaged), 'damaged file')
        yield (
            f'The bundle has {files}. Copy the bundle again, and run the '
            f'command again. Data that is already imported is skipped.'
        )
    if result.store_full_error:
        yield (
            f'{result.store_full_error}. The data imported so far is kept. '
            'Free some space, and run the command again.'
        )
    if result.incomplete:
        yield (
            f'Data is still missing for {_format_images(result.incomplete)}. '
            f'It will be replicated over the network or with the next bundle.'
        )
    if result.stale_reason:
        yield (
            f'This site currently rejects writes: {result.stale_reason}. If '
            'no other site is reachable, "glance-geo site resume" allows '
            'writes.'
        )


class BundleInventory(output.ShowOne):
    """Write a list of this site's data for "bundle create".

    Use this command at a site that has been disconnected for a long time.
    Carry the file to another site, and pass it to "glance-geo bundle create
    --inventory". The bundle then contains exactly the data that this site
    lacks.
    """

    examples = ('bundle inventory /media/usb/rennes.inventory',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'file',
            metavar='FILE',
            type=Path,
            help='File to write the inventory to',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        try:
            image_count, chunk_count = site_inventory.write(
                parsed_args.file,
                conf[options.GROUP].site_name,
                metadata.records(conf),
                store,
                ProgressBars(),
            )
        finally:
            store.close()
        return ('File', 'Images', 'Chunks'), (
            str(parsed_args.file),
            image_count,
            chunk_count,
        )
