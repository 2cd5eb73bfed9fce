# SPDX-License-Identifier: Apache-2.0
"""``tools/bench cutoff``: request latency at a disconnected site (P3).

One of three sites is alternately disconnected and reconnected. It receives the
same requests in both states, so background load affects both equally.
"""

import contextlib
import random
import statistics
import tempfile

from geolab import measuring, processes
from geolab.lab import Lab

from benchlib.apirequests import Client
from glance_geo.replication.rpc.local_client import LocalAgent

_SITE, _HOME = 'nantes', 'paris'
_IMAGES = 50
_REQUESTS = 20
_TIMEOUT = 300
_NEW = {'disk_format': 'raw', 'container_format': 'bare'}
_KINDS = ('show', 'list', 'create', 'delete')


def add(which):
    """Add the command; return its parser."""
    parser = which.add_parser(
        'cutoff',
        help='compare request latency at a site with and without its links',
    )
    parser.add_argument(
        '--rounds',
        type=int,
        default=10,
        help='number of rounds (default: %(default)s)',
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
        list(_requests(lab, images, rng))  # Warm up: load modules.
        with measuring.measured(lab) as measured:
            for number in range(rounds):
                for state in rng.sample(['linked', 'cut off'], 2):
                    progress(f'round {number + 1} of {rounds}, {state}')
                    _set_links(lab, state == 'linked')
                    for kind, elapsed in _requests(lab, images, rng):
                        times[kind][state].append(elapsed / 1e6)
    kinds = {
        kind: {
            state: {
                'minimum': min(samples),
                'median': statistics.median(samples),
            }
            for state, samples in states.items()
        }
        for kind, states in times.items()
    }
    summary = {
        kind: samples['cut off']['median'] / samples['linked']['median']
        for kind, samples in kinds.items()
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
        return all(peer['reachable'] is are_up for peer in peers)

    processes.wait_for(
        has_noticed, f'{_SITE} did not detect the link change', _TIMEOUT
    )


def _requests(lab, images, rng):
    """Yield (kind, nanoseconds) for a batch of requests.

    Reads come first, because the other sites share the CPUs and use them to
    apply each replicated write.
    """
    client = Client(lab.sites[_SITE]['endpoint'])
    for image in rng.sample(images, _REQUESTS):
        yield 'show', client('GET', f'/v2/images/{image}')[0]
        yield 'list', client('GET', '/v2/images?limit=25')[0]
    for _ in range(_REQUESTS):
        elapsed, created = client('POST', '/v2/images', _NEW)
        yield 'create', elapsed
        yield 'delete', client('DELETE', f'/v2/images/{created["id"]}')[0]


def table(results):
    """Return the results as text."""
    lines = [
        'Milliseconds: median (minimum)',
        f'{"":8}{"connected":>16}{"disconnected":>16}{"ratio":>8}',
    ]
    for kind, states in results['kinds'].items():
        cells = ''.join(
            f'{stats["median"]:.1f} ({stats["minimum"]:.1f})'.rjust(16)
            for stats in states.values()
        )
        lines.append(f'{kind:8}{cells}{results["summary"][kind]:8.2f}')
    void = ': invalid measurement' if results['void'] else ''
    return '\n'.join([*lines, f'CPU usage: {results["cpu"]:.0%}{void}'])
