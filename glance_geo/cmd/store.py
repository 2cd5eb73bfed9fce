# SPDX-License-Identifier: Apache-2.0
"""Commands on this node's chunk store."""

import dataclasses
import random
import re

from glance_geo.assembly import image_data, local, stores
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars, Followed
from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.operations import stores as operations

_FINDINGS = ('Kind', 'What', 'Problem', 'State')
_UNKNOWN = (
    '{} images are here that metadata does not list, or whose records can not '
    'be read. They stay until their records come, or "glance-geo store '
    'gc" learns that they are deleted.'
)


def _share(text: str) -> float:
    """Return a percentage such as "10%" as a share of one."""
    match = re.fullmatch(r'(\d+(?:\.\d+)?)%?', text)
    if match is None or not 0 < float(match[1]) <= 100:
        raise errors.ConfigurationInvalid(
            f'--read-data={text}: say a part such as 10%, or leave it out'
        )
    return float(match[1]) / 100


class StoreCollect(output.ShowOne):
    """Remove chunks that no image refers to.

    Exits with 1 if something is in the way: "blocked" names images whose
    manifests can't be read, so that nothing is removed; "kept" says why copies
    stay that should make room.
    """

    examples = ('store gc', 'store gc --compact')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--compact',
            action='store_true',
            help='also rewrite the packs that are partly '
            'dead now, as fast as the disk goes',
        )
        return parser

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        done = operations.collect(Followed(agent))
        figures = dict(done.figures)
        for text in _in_the_way(done):
            self.say(text)
            self.exit_code = 1
        if parsed_args.compact:
            for name, value in operations.compact(Followed(agent)).items():
                figures[f'compacted_{name}'] = value
        return zip(*sorted(figures.items()), strict=True)


def _in_the_way(done):
    """Yield the obstacles to freeing space, with advice."""
    if done.blocked:
        yield (
            f'Nothing was removed: the manifest of {_images(done.blocked)} '
            f'can not be read, so that what it needs is not known. Fetch it '
            f'with "glance-geo store check --repair", or delete the image, '
            f'and collect again.'
        )
    for image, why in done.kept.items():
        yield f'The store is full, and its copy of image {image} stays: {why}'


def _images(ids):
    return f'image{"s" if len(ids) > 1 else ""} {", ".join(ids)}'


class StoreShow(output.ShowOne):
    """Show what this node's chunk store holds.

    logical: the sizes of the images; unique: what is left of them without
    zeros and duplicates; stored: that compressed; packs: what the files take
    now; evictable: stored bytes that only copies use which may go.
    """

    examples = ('store show',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        try:
            shown = dataclasses.asdict(operations.figures(store))
        finally:
            store.close()
        return tuple(shown), tuple(shown.values())


class StoreCheck(output.Lister):
    """Check this node's chunk store; list what is wrong.

    May run beside everything else. Damaged chunks are set aside, so that
    they are fetched from another site when they are read, or now with
    --repair. Exits with 2 if anything is wrong, and not repaired.
    """

    examples = ('store check', 'store check --read-data 10% --repair')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--read-data',
            nargs='?',
            const='100%',
            metavar='PART',
            help='read and verify the data '
            'too: all of it, or a part of the chunks, chosen '
            'at random, such as 10%%',
        )
        parser.add_argument('--seed', type=int, help='of the choice')
        parser.add_argument(
            '--repair',
            action='store_true',
            help='fetch what is missing from other sites',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        share = _share(parsed_args.read_data) if parsed_args.read_data else 0
        seed = self._seed(share, parsed_args.seed)
        done = operations.check_and_repair(
            stores.chunk_store(conf),
            share,
            seed,
            image_data.expected(conf),
            local.local_agent(conf) if parsed_args.repair else None,
            Bars(),
        )
        if not done.findings:
            self.say('Nothing is wrong.')
        self.exit_code = 0 if done.is_whole else 2
        return _FINDINGS, map(dataclasses.astuple, done.findings)

    def _seed(self, share, seed):
        """Return the seed of a choice of chunks, and tell it."""
        if 0 < share < 1:
            seed = random.randrange(2**32) if seed is None else seed
            self.say(f'Chunks chosen with --seed {seed}')
        return seed


class StoreRebuildIndex(output.ShowOne):
    """Make the chunk store's index anew, from its packs and metadata.

    Stop glance-api and the agent of this node before. The old index is kept
    beside.
    """

    examples = ('store rebuild-index',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        local.refuse_running_agent(conf)
        name, folder = store_options.store_folder(conf)
        owner = store_options.store_owner(conf, name)
        done = operations.rebuild_index(
            folder, owner, image_data.known(conf, name), Bars()
        )
        if done.unknown:
            self.say(_UNKNOWN.format(done.unknown))
        self.say(
            '"glance-geo store check --read-data" verifies '
            'the data that it points to.'
        )
        return zip(*sorted(dataclasses.asdict(done).items()), strict=True)
