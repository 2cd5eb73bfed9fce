# SPDX-License-Identifier: Apache-2.0
"""``tools/bench cutoff``: how fast a site without links answers (P3).

One site of three is cut off and healed in turns, and is asked the same each
time, so that what else the machine does weighs on both sides alike.
"""

import contextlib
import random
import statistics
import tempfile

from geolab import measuring, processes
from geolab.lab import Lab

from benchlib.apirequests import Client
from glance_geo.replication.rpc.local import LocalAgent

_SITE, _HOME = 'nantes', 'paris'
_IMAGES = 50
_REQUESTS = 20
_PATIENCE = 300
_NEW = {'disk_format': 'raw', 'container_format': 'bare'}
_KINDS = ('show', 'list', 'create', 'delete')


def add(which):
    """Add the command; return its parser."""
    parser = which.add_parser(
        'cutoff', help='requests at a site without links, and with them'
    )
    parser.add_argument(
        '--rounds', type=int, default=10, help='(default: %(default)s)'
    )
    parser.add_argument('--seed', type=int, default=1)
    return parser


def run(rounds, seed, progress):
    """Return the results; times are in milliseconds."""
    rng = random.Random(seed)
    times: dict[str, dict[str, list[float]]] = {
        kind: {'linked': [], 'cut off': []} for kind in _KINDS
    }
    with _lab() as lab:
        home = Client(lab.sites[_HOME]['endpoint'])
        images = [
            home('POST', '/v2/images', _NEW)[1]['id'] for _ in range(_IMAGES)
        ]
        _agent(lab).call('/sync', {})
        list(_requests(lab, images, rng))  # The first ones load modules.
        with measuring.measured(lab) as measured:
            for number in range(rounds):
                for state in rng.sample(['linked', 'cut off'], 2):
                    progress(f'round {number + 1} of {rounds}, {state}')
                    _set_links(lab, state == 'linked')
                    for kind, took in _requests(lab, images, rng):
                        times[kind][state].append(took / 1e6)
    kinds = {
        kind: {
            state: {'minimum': min(its), 'median': statistics.median(its)}
            for state, its in states.items()
        }
        for kind, states in times.items()
    }
    summary = {
        kind: its['cut off']['median'] / its['linked']['median']
        for kind, its in kinds.items()
    }
    return {'summary': summary, 'kinds': kinds, **measured.document()}


@contextlib.contextmanager
def _lab():
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as folder:
        lab = Lab(folder)
        lab.up([_HOME, 'rennes', _SITE], apis=[_HOME, _SITE])
        try:
            yield lab
        finally:
            lab.down()


def _agent(lab):
    return LocalAgent(str(lab.folder / _SITE / 'run' / 'agent.sock'))


def _set_links(lab, are_up):
    """Cut or heal the site's links; return when its agent has noticed."""
    (lab.heal if are_up else lab.isolate)(_SITE)

    def has_noticed():
        peers = _agent(lab).call('/status', {})['peers']
        return all(its['reachable'] is are_up for its in peers)

    processes.wait_for(has_noticed, f'{_SITE} noticed nothing', _PATIENCE)


def _requests(lab, images, rng):
    """Yield (kind, nanoseconds). Reads come first: the other sites, which
    share the processors, work on each write while they hear of it."""
    client = Client(lab.sites[_SITE]['endpoint'])
    for image in rng.sample(images, _REQUESTS):
        yield 'show', client('GET', f'/v2/images/{image}')[0]
        yield 'list', client('GET', '/v2/images?limit=25')[0]
    for _ in range(_REQUESTS):
        took, made = client('POST', '/v2/images', _NEW)
        yield 'create', took
        yield 'delete', client('DELETE', f'/v2/images/{made["id"]}')[0]


def table(results):
    """Return the results as text."""
    lines = [
        'Milliseconds: median (minimum)',
        f'{"":8}{"linked":>16}{"cut off":>16}{"ratio":>8}',
    ]
    for kind, states in results['kinds'].items():
        cells = ''.join(
            f'{its["median"]:.1f} ({its["minimum"]:.1f})'.rjust(16)
            for its in states.values()
        )
        lines.append(f'{kind:8}{cells}{results["summary"][kind]:8.2f}')
    void = ': void' if results['void'] else ''
    return '\n'.join([*lines, f'Processors busy: {results["cpu"]:.0%}{void}'])
