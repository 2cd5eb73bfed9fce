# SPDX-License-Identifier: Apache-2.0
"""Compare the geo store and the file store through a real glance-api.

One glance-api serves both stores, so only the store differs. Glance does not
call fsync for its file store, which gives the file store an advantage.
"""

import random
import subprocess

import httpx
from geolab.lab import Lab
from geolab.layout import Stores

from benchlib.rounds import Rounds

_BLOCK = 1 << 20
# A series of small images measures the overhead per request.
_SMALL = 256 << 10
_MANY = 20


def _blocks(path):
    with open(path, 'rb') as file:
        while block := file.read(_BLOCK):
            yield block


def _create(client):
    return (
        client.post(
            '/v2/images',
            json={
                'name': 'x',
                'disk_format': 'raw',
                'container_format': 'bare',
            },
        )
        .raise_for_status()
        .json()['id']
    )


def _put(client, image, content, store):
    client.put(
        f'/v2/images/{image}/file',
        content=content,
        headers={
            'Content-Type': 'application/octet-stream',
            'x-image-meta-store': store,
        },
    ).raise_for_status()


def _get(client, image):
    with client.stream('GET', f'/v2/images/{image}/file') as response:
        response.raise_for_status()
        for _ in response.iter_raw(_BLOCK):
            pass


def _round(client, what, contents, names, timings):
    """Time the PUTs, then the GETs, of some images on each store.

    :param contents: one function per image that returns its data
    """
    image_ids = {name: [_create(client) for _ in contents] for name in names}
    for name in names:
        timings.take(
            f'http_put_{what}',
            name,
            lambda name=name: [
                _put(client, image, content(), name)
                for image, content in zip(
                    image_ids[name], contents, strict=True
                )
            ],
        )
    for name in names:
        timings.take(
            f'http_get_{what}',
            name,
            lambda name=name: [
                _get(client, image) for image in image_ids[name]
            ],
        )
    for images in image_ids.values():
        for image in images:
            client.delete(f'/v2/images/{image}').raise_for_status()


def run(inputs, rounds, work, progress):
    """Run the benchmark; return {operation: {store: [seconds]}}."""
    lab, timings, rng = Lab(work / 'lab'), Rounds(), random.Random(1)
    progress('glance-api')
    lab.up(['bench'], stores=Stores(('geo', 'file')))
    try:
        with httpx.Client(
            base_url=lab.sites['bench']['endpoint'],
            timeout=600,
            trust_env=False,
            headers={'X-Auth-Token': 'bench:bench:admin'},
            # Shorter than Gunicorn's timeout for idle connections.
            limits=httpx.Limits(keepalive_expiry=1.0),
        ) as client:
            for turn in range(rounds):
                progress(f'HTTP, round {turn + 1} of {rounds}')
                names = ['file', 'geo'][:: 1 if turn % 2 else -1]
                small = [rng.randbytes(_SMALL) for _ in range(_MANY)]
                for what, contents in (
                    ('raw', [lambda: _blocks(inputs.raw)]),
                    ('dense', [lambda: _blocks(inputs.dense)]),
                    ('small', [lambda its=its: its for its in small]),
                ):
                    _round(client, what, contents, names, timings)
                    lab_collect(lab)
    finally:
        lab.down()
    return timings.times


def lab_collect(lab):
    """Run garbage collection, so the next round starts with an empty store."""
    argv, environment = lab.command('bench', ['glance-geo', 'store', 'gc'])
    subprocess.run(
        argv,
        env=environment,
        check=False,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
