# SPDX-License-Identifier: Apache-2.0
"""Measure processes that create images concurrently through the data API.

``python -m benchlib.creators geo|sql URL`` reads lines of [processes, seconds]
from standard input. For each line it prints one list per process with the
latency of each call, in milliseconds. The processes are forked for each line
and open their own backend connections.
"""

import json
import multiprocessing
import sys
import time
import uuid

from benchlib.worker import Caller, load

_FORK = multiprocessing.get_context('fork')


def _create(kind, url, barrier, seconds, results):
    data_api, caller = load(kind, url), Caller()
    latencies = []
    barrier.wait()
    now = time.perf_counter()
    end = now + seconds
    while now < end:
        data_api.image_create(
            caller,
            {
                'id': str(uuid.uuid4()),
                'name': 'new',
                'status': 'queued',
                'owner': caller.owner,
                'visibility': 'shared',
                'disk_format': 'raw',
                'container_format': 'bare',
                'properties': {'os_distro': 'new'},
            },
        )
        before, now = now, time.perf_counter()
        latencies.append((now - before) * 1000)
    results.put(latencies)


def run_concurrently(kind, url, processes, seconds):
    """Run concurrent creators; return each process's latencies in ms."""
    barrier, results = _FORK.Barrier(processes), _FORK.SimpleQueue()
    started = [
        _FORK.Process(
            target=_create, args=(kind, url, barrier, seconds, results)
        )
        for _ in range(processes)
    ]
    for process in started:
        process.start()
    latencies = [results.get() for _ in started]
    for process in started:
        process.join()
    return latencies


def main(kind, url):
    # Import before forking, so that the children do not have to.
    if kind == 'geo':
        import glance_geo.db.api  # noqa: F401
    else:
        import glance.common.config  # noqa: F401
        import glance.db.sqlalchemy.api  # noqa: F401
    print('ready', flush=True)
    for line in sys.stdin:
        print(
            json.dumps(run_concurrently(kind, url, *json.loads(line))),
            flush=True,
        )


if __name__ == '__main__':
    main(*sys.argv[1:])
