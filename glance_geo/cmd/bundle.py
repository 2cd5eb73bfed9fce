# SPDX-License-Identifier: Apache-2.0
"""Commands that carry images to a site without a link, in a folder."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import agent, local, metadata, stores
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import agent_options, options, store_options
from glance_geo.operations import (
    bundle_import,
    bundles,
    images,
    site_inventory,
)


class _OnFolder(output.ShowOne):
    """A command on a bundle."""

    dry_run_help = ''

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('folder', metavar='FOLDER', type=Path)
        parser.add_argument(
            '--dry-run', action='store_true', help=self.dry_run_help
        )
        return parser


class BundleCreate(_OnFolder):
    """Write what a site lacks into a folder, to be carried there.

    Records, and the chunks of the images that placement wants there, without
    those that it has: by what it told last, or by the list that "bundle
    inventory" wrote there. The folder is signed by this site, and holds images
    of all projects: keep it private. Repeated on the same folder, it goes on
    where it was cut off, or brings it up to date.
    """

    examples = ('bundle create --for rennes /media/usb/rennes',)

    dry_run_help = 'write nothing: say how much there is to carry'

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--for',
            dest='site',
            required=True,
            metavar='SITE',
            help='that is to take it',
        )
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            metavar='IMAGE',
            help='also this one, which placement allows there, and does not '
            'want: its id, or its name where one image has it (repeatable)',
        )
        parser.add_argument(
            '--inventory',
            type=Path,
            metavar='FILE',
            help='what the site has, as "bundle inventory" wrote it there',
        )
        parser.add_argument(
            '--fetch',
            action='store_true',
            help='first bring from other sites what is not whole at this node',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        maker = bundles.Maker(
            conf[options.GROUP].site_name,
            metadata.records(conf),
            store,
            {name for name, _, _ in agent_options.peers(conf)},
        )
        try:
            done = self._make(conf, maker, parsed_args)
        finally:
            store.close()
        self.say(*_left(done))
        self.exit_code = 1 if done.not_here or done.left_out else 0
        shown = {'folder': str(parsed_args.folder), **dataclasses.asdict(done)}
        return tuple(shown), tuple(shown.values())

    def _make(self, conf, maker, parsed_args):
        """Make the bundle, or say how large it would be."""
        site, listed = parsed_args.site, None
        if parsed_args.inventory is not None:
            listed = site_inventory.read(parsed_args.inventory, site)
        others = [
            images.find(
                metadata.records(conf), wanted, conf[options.GROUP].site_name
            ).id
            for wanted in parsed_args.image
        ]
        found = maker.plan(site, others, listed)
        if parsed_args.dry_run:
            return maker.estimate(site, found)
        if parsed_args.fetch and found.not_here:
            failed = maker.fetch(found, local.local_agent(conf), Bars())
            self.say(*(f'image {id}: {why}' for id, why in failed.items()))
            found = maker.plan(site, others, listed)
        return maker.make(
            parsed_args.folder,
            site,
            found,
            agent.credentials(conf).signer,
            listed,
            Bars(),
            Bars(in_bytes=True),
        )


def _left(done):
    """Yield what is not in a bundle, with advice."""
    if done.not_here:
        yield (
            f'{len(done.not_here)} images are not whole at this node '
            f'({output.named(done.not_here)}): only what it has of them is '
            f'carried. --fetch brings the rest from other sites first.'
        )
    if done.left_out:
        yield (
            f'There is no room for {len(done.left_out)} images '
            f'({output.named(done.left_out)}): they go with the next bundle, '
            f'on another medium, or once this one was taken in.'
        )


class BundleImport(_OnFolder):
    """Take in what another site has put into a folder for this one.

    Beside glance-api and the agent, which tells all sites what is here then,
    once they can be reached. Repeated, it goes on where it was cut off. Exits
    with 1 if something is missing or damaged.
    """

    examples = ('bundle import /media/usb/rennes',)

    dry_run_help = 'check who signed it, and say what would be taken'

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        name, _ = store_options.store_folder(conf)
        node = bundle_import.Node(
            conf[options.GROUP].site_name,
            metadata.records(conf),
            store,
            conf[name].geo_dedup_scope == 'site',
        )
        try:
            found = bundle_import.opened(
                parsed_args.folder,
                node,
                agent.credentials(conf).signer,
                agent.admission_check(conf),
            )
            done = (
                bundle_import.planned(found, node)
                if parsed_args.dry_run
                else bundle_import.take(
                    found,
                    node,
                    local.local_agent(conf),
                    Bars(),
                    Bars(in_bytes=True),
                )
            )
        finally:
            store.close()
        self.say(*_trouble(done))
        self.exit_code = 1 if done.damaged or done.incomplete else 0
        shown = dataclasses.asdict(done)
        return tuple(shown), tuple(shown.values())


def _trouble(done):
    """Yield what is missing, with advice."""
    if done.damaged:
        yield (
            f'{len(done.damaged)} files of the bundle are damaged: copy it '
            f'again, and repeat this; what is here is not read again.'
        )
    if done.full:
        yield f'{done.full}. What came stays: make room and repeat this.'
    if done.incomplete:
        yield (
            f'{len(done.incomplete)} images are not whole '
            f'({output.named(done.incomplete)}): what they lack comes by a '
            f'link, or with the next bundle.'
        )
    if done.behind:
        yield (
            f'This site does not write now: {done.behind}. "glance-geo site '
            f'resume" lets it, if no other site answers.'
        )


class BundleHoldings(output.ShowOne):
    """Write what this site has to a file, for "bundle create --inventory".

    For a site of which others have not heard for long: the bundle that they
    make has exactly what it lacks then.
    """

    examples = ('bundle inventory /media/usb/rennes.has',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('file', metavar='FILE', type=Path)
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        try:
            images, chunks = site_inventory.write(
                parsed_args.file,
                conf[options.GROUP].site_name,
                metadata.records(conf),
                store,
                Bars(),
            )
        finally:
            store.close()
        return ('file', 'images', 'chunks'), (
            str(parsed_args.file),
            images,
            chunks,
        )
