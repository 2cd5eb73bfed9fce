# SPDX-License-Identifier: Apache-2.0
"""Commands that show, clean up, check and repair this node's chunk store."""

import dataclasses
import random
import re

from glance_geo.assembly import image_data, local, stores
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.output import Column, format_count
from glance_geo.cmd.progress_bars import AgentWithProgress, ProgressBars
from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.operations import stores as operations

_USAGE_COLUMNS = (
    'Directory',
    'Images',
    'Chunks',
    Column('Logical', 'logical_bytes', cells.size),
    Column('Unique', 'unique_bytes', cells.size),
    Column('Stored', 'stored_bytes', cells.size),
    Column('Evictable', 'evictable_bytes', cells.size),
    'Packs',
    Column('Pack Size', 'pack_bytes', cells.size),
    Column('Index Size', 'index_bytes', cells.size),
    Column('Limit', 'limit_bytes', cells.size),
    Column('Free', 'free_bytes', cells.size),
    Column('Upload Reserve', 'reserve_bytes', cells.size),
    'Damaged Chunks',
)


def _parse_fraction(text: str) -> float:
    """Convert a percentage such as "10%" to a fraction such as 0.1."""
    match = re.fullmatch(r'(\d+(?:\.\d+)?)%?', text)
    if match is None or not 0 < float(match[1]) <= 100:
        raise errors.ConfigurationInvalid(
            f'--read-data={text} is not a valid percentage: give a value such '
            f'as 10%, or no value to read all data'
        )
    return float(match[1]) / 100


def _make_result(figures):
    """Return the columns and values of a mapping of counters, sorted by key.

    A key that ends with ``_bytes`` is formatted as a size.
    """
    keys = sorted(figures)
    columns = [
        Column(
            key.removesuffix('_bytes').replace('_', ' ').title(),
            key,
            cells.size if key.endswith('_bytes') else cells.text,
        )
        for key in keys
    ]
    return columns, [figures[key] for key in keys]


class StoreGC(output.ShowOne):
    """Free disk space by removing unreferenced chunks.

    The agent also runs this garbage collection periodically. The output counts
    the chunks, packs and stored bytes that were removed.

    Exits with status 1 if space could not be freed. Blocked then lists the
    images whose manifests cannot be read, which prevents all removal. Kept
    lists the cached replicas that could not be evicted, with the reasons.
    """

    examples = ('store gc', 'store gc --compact')

    def add_arguments(self, parser):
        parser.add_argument(
            '--compact',
            action='store_true',
            help='Also rewrite the pack files that contain removed chunks, at '
            'full disk speed, to reclaim their space now',
        )

    def take_action(self, parsed_args):
        agent = AgentWithProgress(
            local.local_agent(self.app.configuration(with_glance=False))
        )
        result = operations.collect_garbage(agent)
        figures = dict(result.statistics)
        for message in _format_gc_problems(result):
            self.report(message)
            self.exit_code = 1
        if parsed_args.compact:
            for name, value in operations.compact(agent).items():
                figures[f'compacted_{name}'] = value
        return _make_result(figures)


def _format_gc_problems(result):
    """Yield a message with advice for each obstacle to freeing space."""
    if result.blocked:
        yield (
            f'Nothing was removed: the manifest of '
            f'{_format_images(result.blocked)} cannot be read, so the chunks '
            f'in use are unknown. Run "glance-geo store check --repair" or '
            f'delete and purge the image, and then run "glance-geo store gc" '
            f'again.'
        )
    for image, reason in result.kept.items():
        yield (
            f'The chunk store is full, but the replica of image {image} '
            f'cannot be evicted: {reason}'
        )


def _format_images(ids):
    return f'image{"s" if len(ids) > 1 else ""} {", ".join(ids)}'


class StoreShow(output.ShowOne):
    """Show the disk usage of this node's chunk store.

    Logical is the total size of the images. Unique is the size without zeros
    and duplicate chunks. Stored is the unique data after compression. Pack
    Size is the disk space that the data files currently use. Evictable is the
    stored data that only cached replicas use, which the agent can remove when
    it needs space.
    """

    examples = ('store show',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        store = stores.chunk_store(conf)
        try:
            usage = operations.get_usage(store)
        finally:
            store.close()
        return _USAGE_COLUMNS, dataclasses.astuple(usage)


class StoreCheck(output.Lister):
    """Check this node's chunk store for damage.

    The command can run while glance-api and the agent are running. A damaged
    chunk is quarantined, and is downloaded from another site when it is next
    read, or immediately with --repair. Exits with status 2 if a problem was
    found and not repaired.
    """

    examples = ('store check', 'store check --read-data 10% --repair')
    empty_message = 'No problems were found.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--read-data',
            nargs='?',
            const='100%',
            metavar='PERCENT',
            help='Also read and verify the chunks: all of them, or a random '
            'sample of the given size, such as 10%%',
        )
        parser.add_argument(
            '--seed',
            type=int,
            help='Random seed that selects the chunks for --read-data. Use '
            'the same seed to check the same sample again.',
        )
        parser.add_argument(
            '--repair',
            action='store_true',
            help='Download missing and damaged chunks from other sites, and '
            'rewrite damaged pack files',
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        percentage = parsed_args.read_data
        fraction = _parse_fraction(percentage) if percentage else 0
        seed = self._choose_seed(fraction, parsed_args.seed)
        result = operations.check_and_repair(
            stores.chunk_store(conf),
            fraction,
            seed,
            image_data.expected_replicas(conf),
            local.local_agent(conf) if parsed_args.repair else None,
            ProgressBars(),
        )
        self.exit_code = 0 if result.is_healthy else 2
        return (
            ('Kind', 'Object', 'Problem', 'State'),
            map(dataclasses.astuple, result.findings),
        )

    def _choose_seed(self, fraction, seed):
        """Return the seed for sampling chunks, and report it if it is used."""
        if 0 < fraction < 1:
            seed = random.randrange(2**32) if seed is None else seed
            self.report(f'Chunks chosen with --seed {seed}')
        return seed


class StoreRebuildIndex(output.ShowOne):
    """Rebuild the index of this node's chunk store.

    Use this command if the index is damaged or lost. The new index is built
    from the pack files and the metadata. Stop glance-api and the agent of this
    node first. The old index is kept in the same directory.
    """

    examples = ('store rebuild-index',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        local.require_agent_stopped(conf)
        stores.check_disk(conf)
        store_name, directory = store_options.store_directory(conf)
        owner = store_options.store_owner(conf, store_name)
        result = operations.rebuild_index(
            directory,
            owner,
            image_data.referenced_image_data(conf, store_name),
            ProgressBars(),
        )
        if result.unknown:
            images = format_count(result.unknown, 'image')
            self.report(
                f'The store has data of {images} '
                f'with a missing or unreadable record. The data is kept until '
                f'the record is replicated, or until "glance-geo store gc" '
                f'finds that the image was deleted.'
            )
        self.report(
            'Run "glance-geo store check --read-data" to verify the data that '
            'the new index refers to.'
        )
        return _make_result(dataclasses.asdict(result))


class StoreAccept(output.ShowOne):
    """Accept a replaced disk as this node's chunk store.

    glance-api and the agent refuse to start if geo_store_datadir does not
    contain the chunk store that the node used before, because its disk is
    probably not mounted. For the same reason, a site with a new SQLite
    database rejects images until another site confirms that the site is new.

    If the disk was really replaced, or a new site must start without its
    peers, stop both services and run this command. An empty directory becomes
    a new store. No data is deleted.
    """

    examples = ('store accept', 'store accept --yes')

    def add_arguments(self, parser):
        confirmation.add_argument(parser)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        _, directory = store_options.store_directory(conf)
        confirmation.confirm(
            self.app,
            parsed_args,
            f'This node will use the disk that is now at {directory}, and '
            'will no longer start with its previous disk.',
        )
        local.require_agent_stopped(conf)
        stores.accept_disk(conf)
        self.report(
            'Start the agent and glance-api. The agent downloads the replicas '
            'that are required at this site.'
        )
        return ('Directory',), (directory,)
