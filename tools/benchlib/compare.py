# SPDX-License-Identifier: Apache-2.0
"""Compare glance_geo with the layouts that operators would use instead."""

import argparse
import contextlib
import datetime
import json
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from importlib import metadata
from pathlib import Path
from typing import Any

import httpx
from geolab.lab import Lab
from geolab.processes import LabError

from benchlib import Unavailable, formats
from benchlib.samples import Results, Sample, number
from benchlib.trials import GeoTrials, StockTrials, Trials

_DESCRIPTION = """\
Compare glance_geo, with its default options, with one central Glance, with
Glance's image cache at each edge site, and with rsync. The parts are:

  requests   the latency of five kinds of request at an edge site
  partition  the operations that succeed at a disconnected site, and the time
             until it agrees with the core site again
  transfers  the time and the bytes for a first image and for its update
  rollout    a download at all edge sites at once, in the last of --formats

Each pair of sites has its own link. With --out, every value is saved at once,
and the saved results of the other parts are kept. Needs root, MariaDB, socat,
curl, rsync and qemu-img.
"""
_PARTS = 'requests', 'partition', 'transfers', 'rollout'


def _labs(
    options: argparse.Namespace,
) -> Iterator[tuple[type[Trials], int, list[str]]]:
    """Yield the trials, the number of edge sites and the parts of each lab.

    The rollout has its own labs: idle sites would take CPU time from the other
    parts.
    """
    parts = [part for part in _PARTS[:-1] if part in options.parts]
    if parts:
        yield StockTrials, options.runs, parts
        yield GeoTrials, 1, parts
    if 'rollout' in options.parts:
        yield StockTrials, options.sites, ['rollout']
        yield GeoTrials, options.sites, ['rollout']


def _initial_results(
    options: argparse.Namespace, files: dict[str, list[Path]]
) -> Results:
    """Return results with the saved samples of the parts that do not run."""
    results = Results(
        {
            'date': datetime.date.today().isoformat(),
            'glance': metadata.version('glance'),
            'glance_geo': metadata.version('glance_geo'),
            'cpus': os.cpu_count(),
            'mbit': options.rate,
            'rtt_ms': options.rtt,
            'sites': options.sites,
            'file_bytes': {
                name: [path.stat().st_size for path in paths]
                for name, paths in files.items()
            },
        }
    )
    if options.out and (path := options.out / 'compare.json').exists():
        saved = Results.load(path)
        results.samples = [
            s for s in saved.samples if s.part not in options.parts
        ]
        if results.samples and any(
            saved.conditions[name] != results.conditions[name]
            for name in ('mbit', 'rtt_ms', 'sites', 'file_bytes')
        ):
            raise Unavailable(
                f'{path} was measured with other links, sites or images: '
                'measure all parts, or use another --out'
            )
    return results


class _Recorder:
    """Adds samples and failures to results, and saves and reports each one.

    :param directory: where ``compare.json`` is written, if anywhere
    """

    def __init__(
        self,
        results: Results,
        directory: Path | None,
        progress: Callable[[str], None],
    ):
        self._results, self._directory = results, directory
        self._progress = progress
        self._began = time.monotonic()

    def measure(self, trials: Trials, edges: int, parts: list[str]) -> None:
        """Measure parts in a new lab; a failed part does not stop the next."""
        with self._recording_failure(trials, 'the start'):
            trials.start(edges)
            for part in parts:
                with self._recording_failure(trials, part):
                    trials.restore_links()
                    for *key, value in getattr(trials, part)():
                        self._add(Sample._make((part, *key, round(value, 3))))

    @contextlib.contextmanager
    def _recording_failure(self, trials: Trials, step: str) -> Iterator[None]:
        try:
            yield
        except (LabError, httpx.HTTPError, OSError) as error:
            systems = ' and '.join(trials.api_sites)
            failure = f'{step} failed for {systems}: {error}'
            self._results.failures.append(failure)
            self._report(failure)

    def _add(self, sample: Sample) -> None:
        self._results.samples.append(sample)
        name = f'{sample.system}: {sample.figure} {sample.case}'.strip()
        self._report(f'{name}: {number(sample.value)}')

    def _report(self, text: str) -> None:
        self._progress(f'{time.monotonic() - self._began:5.0f} s  {text}')
        if self._directory:
            self._directory.mkdir(parents=True, exist_ok=True)
            document = json.dumps(self._results.document(), indent=1)
            (self._directory / 'compare.json').write_text(document)


def run(
    options: argparse.Namespace, progress: Callable[[str], None]
) -> Results:
    """Run the benchmark, and save each sample if ``options.out`` is set.

    :raises Unavailable: a requirement is missing
    """
    if os.geteuid() != 0 or not shutil.which('rsync'):
        raise Unavailable('the comparison needs root and rsync')
    if min(options.runs, options.sites, options.rate) < 1:
        raise Unavailable('--runs, --sites and --rate must be at least 1')
    link = f'delay={options.rtt / 2}ms,rate={options.rate}mbit'
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as work:
        progress('preparing the images')
        files = formats.image_files(options, Path(work))
        results = _initial_results(options, files)
        recorder = _Recorder(results, options.out, progress)
        for kind, edges, parts in _labs(options):
            lab = Lab(Path(work, 'lab'))
            # A rollout edge has one user, and one worker starts sooner.
            lab.workers = 1 if kind is GeoTrials and edges > 1 else 2
            trials = kind(lab, files, link, options.runs)
            try:
                recorder.measure(trials, edges, parts)
            finally:
                lab.down()
            shutil.rmtree(lab.directory, ignore_errors=True)
    return results


def add(commands: Any) -> argparse.ArgumentParser:
    """Add the command; return its parser."""
    parser: argparse.ArgumentParser = commands.add_parser(
        'compare',
        help='compare with a central Glance, an image cache at each edge '
        'site, and rsync (needs root)',
        description=_DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        '--parts',
        nargs='+',
        choices=_PARTS,
        default=_PARTS,
        help='the measurements to make (default: all)',
    )
    for name, default, text in (
        ('runs', 3, 'samples of each figure'),
        ('rate', 100, 'bandwidth of each link, in Mbit/s'),
        ('rtt', 100, 'round-trip time of each link, in ms'),
        ('sites', 10, 'edge sites in the rollout'),
    ):
        parser.add_argument(
            f'--{name}',
            type=int,
            default=default,
            metavar='N',
            help=f'{text} (default: %(default)s)',
        )
    formats.add_image_arguments(parser)
    return parser
