# SPDX-License-Identifier: Apache-2.0
"""Measure how fast an IPFS node (Kubo) serves a file through its RPC API.

Compares the read methods available to the IPFS store: one stream, leaf blocks
by CID, and a pin. It reads both local and remote files, with Kubo's default
settings and with those of ``glance-geo ipfs init``. Every read uses new random
data.
"""

import json
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

from geolab import ipfs as kubo
from geolab.lab import Lab
from geolab.layout import Stores
from geolab.processes import LabError

from benchlib import Unavailable
from benchlib.ipfs import needed, spread
from glance_geo.store.ipfs.node import IPFSNode
from glance_geo.store.ipfs.reading import PARALLEL_LEAVES, FileReader

_MIB = 1 << 20
_SITES = ('paris', 'rennes')
_LIMIT = 'MaxOutstandingBytesPerPeer'
_HERE, _OWN, _SET = 'at the node', 'far, as Kubo is', 'far, as init sets it'


def _node(lab, site):
    secret = lab.folder / site / 'etc' / 'keys' / 'ipfs.auth'
    return IPFSNode(
        f'{lab.sites[site]["ipfs_api"]}/http',
        secret.read_text().strip(),
        timeout=60.0,
    )


def _stream(node, cid):
    return sum(map(len, node.stream(cid, 0, 1 << 40)))


def _by_name(node, cid):
    leaves = [leaf.cid for leaf in FileReader(node, 'bench', cid).leaves()]
    with ThreadPoolExecutor(PARALLEL_LEAVES) as pool:
        return sum(map(len, pool.map(node.block, leaves)))


def _pin(node, cid):
    node.pin(cid, 'bench')
    return None


WAYS = {
    'one stream': _stream,
    f'leaves by name, {PARALLEL_LEAVES} at once': _by_name,
    'pin': _pin,
}


def _configuration(lab, site):
    path = lab.folder / site / 'ipfs' / 'config'
    return path, json.loads(path.read_text())


def _configure(lab, limit):
    """Restart the nodes with a Bitswap limit; None uses Kubo's default."""
    for site in _SITES:
        lab.kill(site, kubo.ROLE)
        path, config = _configuration(lab, site)
        bitswap = config['Internal']['Bitswap']
        bitswap.pop(_LIMIT, None)
        if limit is not None:
            bitswap[_LIMIT] = limit
        path.write_text(json.dumps(config))
        lab.start(site, kubo.ROLE)
    deadline = time.monotonic() + 60
    node = _node(lab, 'rennes')
    while not node.peers():
        node.reconnect()
        if time.monotonic() > deadline:
            raise LabError('the IPFS nodes did not connect to each other')
        time.sleep(0.1)


def _rate(method, reader, provider, size, seed):
    """Return the rate in bytes per second at which a new file is read."""
    source = random.Random(seed)
    cid = provider.add(
        (source.randbytes(_MIB) for _ in range(size // _MIB)), 'bench'
    )
    started = time.monotonic()
    received = WAYS[method](reader, cid)
    elapsed = time.monotonic() - started
    if received is not None and received != size:
        raise LabError(f'{method}: {received} bytes of {size}')
    for node in {reader, provider}:
        node.unpin(cid)
        node.collect()
    return size / elapsed


def run(work, size, rounds, wan, seed, progress):
    """Run the benchmark; return its results in bytes per second.

    :param wan: shape of the link; None disables shaping
    :raises Unavailable: Kubo is not installed, or the lab failed
    """
    needed()
    lab, seeds = Lab(work / 'lab'), random.Random(seed)
    samples: dict[str, dict[str, list]] = {
        _HERE: {method: [] for method in WAYS if method != 'pin'},
        **{where: {method: [] for method in WAYS} for where in (_OWN, _SET)},
    }
    try:
        lab.up(_SITES, stores=Stores(('swarm',)), wan=wan)
        provider, reader = (_node(lab, site) for site in _SITES)
        limit = _configuration(lab, 'paris')[1]['Internal']['Bitswap'][_LIMIT]
        for turn in range(rounds):
            for where, methods in samples.items():
                if where != _HERE:
                    _configure(lab, None if where == _OWN else limit)
                for method, rates in methods.items():
                    progress(
                        f'{where}: {method}, round {turn + 1} of {rounds}'
                    )
                    rates.append(
                        _rate(
                            method,
                            provider if where == _HERE else reader,
                            provider,
                            size,
                            seeds.getrandbits(32),
                        )
                    )
    except LabError as error:
        raise Unavailable(str(error)) from error
    finally:
        lab.down()
    return {
        'rates': {
            where: {method: spread(rates) for method, rates in methods.items()}
            for where, methods in samples.items()
        },
        'wan': wan,
        'bytes': size,
        'rounds': rounds,
        'cpus': os.cpu_count(),
    }


def table(results):
    """Return the results as text."""
    lines = [
        f'{"Mbit/s":30}'
        + ''.join(f'{where:>26}' for where in results['rates'])
    ]
    lines.append('-' * len(lines[0]))
    for method in WAYS:
        cells = []
        for methods in results['rates'].values():
            rate = {
                what: value * 8 / 1e6
                for what, value in methods.get(method, {}).items()
            }
            cells.append(
                f'{rate["median"]:.1f} ({rate["min"]:.1f}–{rate["max"]:.1f})'
                if rate
                else ''
            )
        lines.append(f'{method:30}' + ''.join(f'{cell:>26}' for cell in cells))
    return '\n'.join(
        [
            *lines,
            '',
            f'{results["bytes"] / _MIB:.0f} MiB of random bytes; '
            f'link: {results["wan"] or "not shaped"}; {results["rounds"]} '
            f'rounds; median (min–max); {results["cpus"]} CPUs',
        ]
    )
