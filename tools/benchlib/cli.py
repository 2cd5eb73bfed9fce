# SPDX-License-Identifier: Apache-2.0
"""Run the benchmark selected on the command line and print its results."""

import json
import sys

from benchlib import Unavailable, arguments, compare, formats, placement


def main(argv=None):
    options = arguments.parser().parse_args(argv)
    run = {
        'metadata': _metadata,
        'store': _store,
        'writers': _writers,
        'compare': _compare,
        'plots': _plots,
        'formats': _formats,
        'placement': _placement,
        'boot': _boot,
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


def _compare(options):
    # A run is long and often logged, so each step gets a line.
    results = compare.run(options, lambda text: print(text, file=sys.stderr))
    _print_results(results.document(), results.table(), options, 'compare')
    if options.out:
        _draw(options.out)
    for failure in results.failures:
        print(f'bench: {failure}', file=sys.stderr)
    return 1 if results.failures else 0


def _draw(directory):
    from benchlib import plots

    return plots.write(directory)


def _plots(options):
    print(*_draw(options.directory), sep='\n')
    return 0


def _formats(options):
    results = formats.run(options, _progress)
    return _print_results(results, formats.table(results), options, 'formats')


def _boot(options):
    from benchlib import boot

    results = boot.run(options, _progress)
    _print_results(results, boot.table(results), options, 'boot')
    if options.out:
        _draw(options.out)
    return 0


def _placement(options):
    results = placement.run(
        options.quick, options.copies, options.filled, options.seed, _progress
    )
    return _print_results(
        results, placement.table(results), options, 'placement'
    )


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
