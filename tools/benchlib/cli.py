# SPDX-License-Identifier: Apache-2.0
"""Run the benchmark selected on the command line and print its results."""

import json
import sys
import tempfile
from pathlib import Path

from benchlib import Unavailable, arguments, cutoff, formats, placement, wancli


def main(argv=None):
    options = arguments.parser().parse_args(argv)
    run = {
        'metadata': _metadata,
        'store': _store,
        'index': _index,
        'upkeep': _upkeep,
        'ipfs': _ipfs,
        'load': _load,
        'writers': _writers,
        'ipfs-node': _ipfs_node,
        'wan': _wan,
        'formats': _formats,
        'placement': _placement,
        'cutoff': _cutoff,
    }[options.which]
    try:
        return run(options)
    except Unavailable as error:
        print(f'bench: {error}', file=sys.stderr)
        return 1


def _print_results(results, text, options, name):
    _progress('')
    if options.out:
        options.out.mkdir(parents=True, exist_ok=True)
        (options.out / f'{name}.json').write_text(
            json.dumps(results, indent=1)
        )
        (options.out / f'{name}.txt').write_text(text + '\n')
    print(json.dumps(results) if options.format == 'json' else text)
    return 0


def _progress(text):
    if sys.stderr.isatty():
        print(f'\r\x1b[Kbench: {text} ', end='', file=sys.stderr, flush=True)


def _store(options):
    from benchlib import store as bench
    from benchlib import storereport

    rounds = options.rounds or (3 if options.quick else 9)
    results = bench.run(
        options.images,
        rounds,
        options.seed,
        options.quick,
        not options.no_http,
        _progress,
    )
    if options.out:
        storereport.plot(results, options.out)
    return _print_results(
        results, storereport.table(results), options, 'store'
    )


def _ipfs(options):
    from benchlib import ipfs as bench

    if options.quick:
        options.rounds, options.crowd_rounds = 1, 1
        options.crowd, options.wan = min(options.crowd, 3), ''
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as work:
        files = bench.inputs(
            options.images, Path(work), options.quick, options.seed
        )
        results = bench.run(
            files,
            Path(work),
            options.rounds,
            options.wan or None,
            options.crowd,
            options.crowd_rounds,
            _progress,
        )
    return _print_results(results, bench.table(results), options, 'ipfs')


def _ipfs_node(options):
    from benchlib import ipfsnode as bench

    with tempfile.TemporaryDirectory(prefix='geo-bench-') as work:
        results = bench.run(
            Path(work),
            options.mib << 20,
            options.rounds,
            options.wan or None,
            options.seed,
            _progress,
        )
    return _print_results(results, bench.table(results), options, 'ipfs-node')


def _wan(options):
    from benchlib import wanreport

    try:
        results = wancli.run(options, _progress)
    except ValueError as error:
        print(f'bench: {error}', file=sys.stderr)
        return 1
    if options.out:
        wanreport.plot(results, options.out)
    return _print_results(results, wanreport.table(results), options, 'wan')


def _formats(options):
    results = formats.run(options, _progress)
    return _print_results(results, formats.table(results), options, 'formats')


def _placement(options):
    results = placement.run(
        options.quick, options.copies, options.filled, options.seed, _progress
    )
    return _print_results(
        results, placement.table(results), options, 'placement'
    )


def _cutoff(options):
    results = cutoff.run(options.rounds, options.seed, _progress)
    return _print_results(results, cutoff.table(results), options, 'cutoff')


def _index(options):
    from benchlib import indexsize

    try:
        results = indexsize.run(indexsize.parse(options.logical), _progress)
    except ValueError as error:
        print(f'bench: --logical: {error}', file=sys.stderr)
        return 1
    return _print_results(results, indexsize.table(results), options, 'index')


def _upkeep(options):
    from benchlib import upkeep

    results = upkeep.run(
        options.images,
        options.records,
        options.chunks,
        options.packs,
        options.made,
        _progress,
    )
    return _print_results(results, upkeep.table(results), options, 'upkeep')


def _load(options):
    from benchlib import load as bench
    from benchlib import loadreport
    from benchlib.serving import Serving

    if options.quick:
        options.serving, options.clients = 'gunicorn:2x4', '8'
        options.loads, options.rounds = 'writes,lists', 2
    try:
        loads = options.loads.split(',')
        if not set(loads) <= set(bench.LOADS):
            raise ValueError(f'--loads: one of {", ".join(bench.LOADS)}')
        results = bench.run(
            [Serving.parse(spec) for spec in options.serving.split(',')],
            loads,
            [int(n) for n in options.clients.split(',')],
            options.seconds,
            options.rounds,
            options.seed,
            _progress,
        )
    except ValueError as error:
        print(f'bench: {error}', file=sys.stderr)
        return 1
    return _print_results(results, loadreport.table(results), options, 'load')


def _writers(options):
    from benchlib import writers as bench

    results = bench.run(
        [int(n) for n in options.processes.split(',')],
        options.seconds,
        options.rounds,
        _progress,
    )
    return _print_results(results, bench.table(results), options, 'writers')


def _metadata(options):
    from benchlib import metadata as bench
    from benchlib import report

    if options.quick:
        options.images, options.rounds = '1000', min(options.rounds, 8)
    results = bench.run(
        [int(n) for n in options.images.split(',')],
        options.rounds,
        options.seed,
        options.riak,
    )
    if options.out:
        report.write(results, options.out)
    if options.format == 'json':
        print(json.dumps(results))
    else:
        print(report.table(results))
    return 0
