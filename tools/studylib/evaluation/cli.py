# SPDX-License-Identifier: Apache-2.0
"""``tools/study wan`` and ``report``."""

import argparse
import datetime
import json
import math
import os
import platform
import re
import shlex
import sys
from importlib import metadata
from pathlib import Path

from geolab import databases, environments, gateways, links_wan
from geolab.processes import LabError

from studylib import scratch
from studylib.evaluation import matrix
from studylib.evaluation.results import Results

_WAN = """\
Run every combination of scenario, round-trip time, packet loss, backend and
number of sites on real sites behind shaped links, and write a report. Needs
root. Each combination (a cell) is saved in its own file, so the same command
resumes an interrupted run, and a different command adds to the report.

examples:
  tools/study wan --sites 3 --budget 20m
  tools/study wan --backends sqlite,mariadb,riak=riak://10.0.0.5:8087 --dry-run

Exits with status 1 if a cell failed.
"""


def _listed(each):
    def list_of_values(text):
        return [each(part) for part in text.split(',')]

    return list_of_values


def _one_of(known):
    def check(text):
        if text not in known:
            raise argparse.ArgumentTypeError(f'{text}: use {", ".join(known)}')
        return text

    return check


def _between(kind, least, most):
    def number(text):
        if not least <= kind(text) <= most:
            raise argparse.ArgumentTypeError(f'{text}: use {least} to {most}')
        return kind(text)

    return number


def _backend(text):
    name, _, address = text.partition('=')
    needs = '{}' in matrix.BACKENDS[_one_of(matrix.BACKENDS)(name)].metadata
    if needs != bool(address):
        raise argparse.ArgumentTypeError(f'write {name}{"=URL" * needs}')
    return name, address


def _duration(text):
    if not (match := re.fullmatch(r'(\d+)([smh])', text)):
        raise argparse.ArgumentTypeError(f'{text}: write it as 90s, 20m or 3h')
    return int(match[1]) * 60 ** 'smh'.index(match[2])


def _add_factors(wan):
    sites = _between(int, 2, links_wan.MOST_SITES)
    for name, each, default, text in (
        ('scenarios', _one_of(matrix.SCENARIOS), matrix.SCENARIOS, ''),
        (
            'backends',
            _backend,
            ('sqlite', 'redis', 'postgresql'),
            'metadata backends; also available: mariadb-per-site, galera, '
            'shared-redis, riak=URL, cockroachdb=URL, mariadb, stock-galera; '
            'postgresql and the last two run stock Glance',
        ),
        ('sites', sites, matrix.SITES, ''),
        ('rtts', _between(float, 0, 2000), sorted(matrix.RTTS), 'ms; 0: LAN'),
        (
            'losses',
            _between(float, 0, 50),
            sorted(matrix.LOSSES),
            'packet loss in per cent',
        ),
    ):
        wan.add_argument(
            f'--{name}',
            type=_listed(each),
            default=','.join(map(str, default)),
            metavar='A,B',
            help=f'{text} (default: %(default)s)',
        )


def add(which):
    """Add the subcommands to argparse subparsers; return their parsers."""
    raw = argparse.RawDescriptionHelpFormatter
    wan = which.add_parser(
        'wan',
        help='compare the backends with stock Glance under delay and packet '
        'loss',
        description=_WAN,
        formatter_class=raw,
    )
    _add_factors(wan)
    wan.add_argument(
        '--budget',
        type=_duration,
        default=math.inf,
        metavar='TIME',
        help='time limit, such as 20m; the most informative cells that fit '
        'are run (default: no limit)',
    )
    wan.add_argument(
        '--rate',
        type=_between(float, 0.1, 10_000),
        default=100.0,
        help='bandwidth of each WAN link in Mbit/s (default: %(default)s)',
    )
    wan.add_argument(
        '--cc',
        default='cubic',
        help='TCP congestion control of the sites (default: %(default)s)',
    )
    wan.add_argument(
        '--testbed',
        type=Path,
        metavar='FILE',
        help='run on machines that EnOSlib provides; see tools/enos/testbeds',
    )
    wan.add_argument(
        '--dry-run',
        action='store_true',
        help='list the cells without running them',
    )
    wan.add_argument(
        '--seed',
        type=int,
        default=1,
        help='random seed for the order of measurements',
    )
    wan.set_defaults(run=_wan)
    report = which.add_parser(
        'report', help='write the report from the cells that "wan" has saved'
    )
    report.set_defaults(run=_report)
    for each in (wan, report):
        each.add_argument(
            '--out',
            type=Path,
            default='.cache/evaluation',
            metavar='DIR',
            help='directory for the cells and the report (default: '
            '%(default)s)',
        )
    return wan, report


def _this_run():
    processor = re.search(
        r'model name\s*: (.*)', Path('/proc/cpuinfo').read_text()
    )
    memory = os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE')
    # Reports are shared, and URLs may contain passwords.
    words = (
        re.sub(r'://[^,]*', '://ADDRESS', argument)
        for argument in sys.argv[1:]
    )
    return {
        'command': shlex.join(['tools/study', *words]),
        'date': datetime.date.today().isoformat(),
        'commit': environments.commit(),
        'machine': f'{os.cpu_count()} cores of '
        f'{processor[1] if processor else platform.machine()}, '
        f'{memory / 2**30:.0f} GiB, Linux {platform.release().split("-")[0]}',
        'software': f'Glance {metadata.version("glance")}, '
        f'Python {platform.python_version()}',
    }


def _check_machine(settings, backends):
    """Fail early on problems that would make every cell fail."""
    if os.geteuid():
        raise LabError('shaped links need root: run it with sudo')
    for name in backends:
        databases.check(settings.metadata(name))
        if matrix.BACKENDS[name].is_stock:
            gateways.check()


def _wan(options):
    backends, results = dict(options.backends), Results(options.out)
    requested = matrix.cells(
        options.scenarios,
        backends,
        options.sites,
        options.rtts,
        options.losses,
    )
    missing = results.missing_cells(requested)
    chosen = matrix.within(options.budget, missing)
    if missing and not chosen:
        raise LabError('no comparison fits into this --budget: increase it')
    print(
        f'{len(requested)} cells, {len(requested) - len(missing)} done; '
        f'{len(chosen)} take about {matrix.seconds(chosen) / 60:.0f} minutes',
        file=sys.stderr,
    )
    if options.dry_run:
        names = [str(cell) for cell in chosen]
        print(
            json.dumps(names) if options.format == 'json' else '\n'.join(names)
        )
        return 0
    failed = _run(options, results, chosen) if chosen else 0
    _report(options)
    return 1 if failed else 0


def _run(options, results, chosen):
    from studylib.evaluation import clouds, rally, running

    backends, testbed = dict(options.backends), options.testbed
    settings = clouds.Settings(options.rate, options.cc, backends, testbed)
    if not testbed:
        _check_machine(settings, backends)
    if testbed or any(cell.scenario == 'rally' for cell in chosen):
        rally.programs()
    conditions = {
        'rate': options.rate,
        'cc': options.cc,
        'testbed': testbed and testbed.name,
    }
    with scratch.of(options.out) as directory:
        results.start_run(conditions, _this_run())
        runner = running.Runner(results, settings, directory)
        return runner.run(chosen, options.seed, options.budget)


def _report(options):
    from studylib.evaluation import report

    document = report.write(Results(options.out))
    if options.format == 'json':
        print(json.dumps(document))
    else:
        print(f'{report.verdicts(document)}\n{options.out}/report.html')
    return 0
