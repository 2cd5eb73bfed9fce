# SPDX-License-Identifier: Apache-2.0
"""The command line of ``tools/bench wan``."""

import argparse
import tempfile
from pathlib import Path
from typing import Any

from benchlib import wanfigures, wanimages

_DESCRIPTION = """\
Download four images from another site over a 100 Mbit/s link: an original, its
updated version, a similar image, and a long incompressible one. Then download
one image at many sites at once (a "crowd") over 10 Mbit/s links.

Further trials measure the range reads of a booting guest, ten link cuts, a
series of eight images, and the agents' memory use for a very large image.

The summary shows the worst value of each figure:

{meanings}

"void" lists the figures that are invalid because this machine's CPU load was
above 80 % during the measurement.
"""
_TRIALS = 'ranges', 'cuts', 'series', 'memory'


def add(which: Any) -> argparse.ArgumentParser:
    """Add the command; return its parser."""
    parser: argparse.ArgumentParser = which.add_parser(
        'wan',
        help='compare image transfers over shaped links with web-download, '
        'rsync and IPFS, and measure concurrent downloads (needs root)',
        description=_DESCRIPTION.format(
            meanings='\n'.join(
                f'  {name:16} {text}'
                for name, text in wanfigures.MEANINGS.items()
            )
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        '--quick',
        action='store_true',
        help='use small images, two links and no IPFS; takes under two '
        'minutes',
    )
    for name, default, metavar, text in (
        (
            'delays',
            '0,25,100,300',
            'MS,MS',
            'one-way delays; "" skips the link grid ',
        ),
        ('losses', '0,0.1,1', '%,%', 'packet loss rates '),
        ('cc', 'cubic,bbr', 'NAME,NAME', 'TCP congestion control algorithms '),
    ):
        parser.add_argument(
            f'--{name}',
            default=default,
            metavar=metavar,
            help=f'{text}(default: %(default)s)',
        )
    parser.add_argument(
        '--crowd',
        type=int,
        metavar='SITES',
        help='number of sites in the concurrent download trial; 0 skips it '
        '(default: 10, quick: 6)',
    )
    parser.add_argument(
        '--trials',
        metavar='NAME,NAME',
        help=f'trials to run (default: {",".join(_TRIALS)}; quick: none)',
    )
    parser.add_argument(
        '--series',
        default=','.join(wanimages.SERIES),
        metavar='NAME,NAME',
        help='tools/make-images images for the series trial (default: '
        'eight, from bullseye to bookworm-upgraded)',
    )
    parser.add_argument(
        '--gigabytes',
        type=float,
        default=20.0,
        metavar='GB',
        help='size of the image in the memory trial; TMPDIR needs 2.5 times '
        'as much free space (default: %(default)s)',
    )
    parser.add_argument(
        '--limit',
        type=float,
        metavar='SECONDS',
        help='timeout of each download (default: 60, quick: 12)',
    )
    parser.add_argument(
        '--beside',
        default='web-download,rsync -z,Kubo',
        metavar='NAME,NAME',
        help='baseline tools to run, if installed; "" runs none (default: '
        '%(default)s)',
    )
    parser.add_argument(
        '--images',
        type=Path,
        metavar='DIR',
        default=Path('.cache/bench-images'),
        help='directory of Debian images; missing images are built with '
        'tools/make-images (default: %(default)s)',
    )
    parser.add_argument('--seed', type=int, default=1)
    return parser


def _trials(options: argparse.Namespace) -> tuple[str, ...]:
    if options.trials is None:
        return () if options.quick else _TRIALS
    names = tuple(filter(None, options.trials.split(',')))
    if not {*names} <= {*_TRIALS}:
        raise ValueError(f'--trials: there are {", ".join(_TRIALS)}')
    return names


def run(options: argparse.Namespace, progress: Any) -> dict[str, Any]:
    """Run the benchmark; return its results.

    :raises ValueError: an option is invalid
    :raises Unavailable: this machine lacks a requirement
    """
    from benchlib import wan
    from benchlib.wanbaselines import (
        RIVALS,
        Rsync,
        TransferBaseline,
        WebDownload,
    )

    if options.quick:
        cells, limit, crowd = wan.QUICK if options.delays else (), 12.0, 6
        rivals: tuple[type[TransferBaseline], ...] = (WebDownload, Rsync)
    else:
        delays, losses = (
            [float(number) for number in text.split(',') if number]
            for text in (options.delays, options.losses)
        )
        cells, limit, crowd = wan.cells(delays, losses), 60.0, 10
        rivals = RIVALS
    baselines = options.beside.split(',')
    plan = wan.Plan(
        cells,
        tuple(options.cc.split(',')),
        crowd if options.crowd is None else options.crowd,
        options.limit or limit,
        tuple(kind for kind in rivals if kind.name in baselines),
        _trials(options),
        options.images.resolve(),
        round(options.gigabytes * 1e9),
        tuple(options.series.split(',')),
    )
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as work:
        directory, seed = Path(work), options.seed
        images = (
            wanimages.generated(directory, 16, 48, seed)
            if options.quick
            else wanimages.debian(plan.made, directory, 256, seed)
        )
        results = wan.run(plan, images, directory, seed, progress)
    return {
        'summary': wanfigures.summary(results),
        'void': wanfigures.void(results),
        **results,
    }
