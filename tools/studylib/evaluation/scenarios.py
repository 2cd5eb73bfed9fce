# SPDX-License-Identifier: Apache-2.0
"""The workloads of the evaluation.

Scenarios use only Glance's public API, so stock Glance runs them unchanged.
Each receives a cloud with LAN links, prepares it, measures inside ``with
wan():``, deletes its images, and returns its figures as a JSON document.
"""

import collections
import contextlib
import functools
import http.client
import time
import uuid
import zlib

import httpx
from benchlib import apirequests, sample_images
from geolab import processes
from geolab.processes import LabError

from studylib.evaluation.clouds import CORE, EDGE, IMAGES, map_concurrently

_SECONDS = 5.0
# Other sites process each write, and in reality would have their own CPUs.
_PAUSE = 0.01
THINKING = 0.25
"""Seconds between the requests of one user in a burst."""
READ_LIMIT = 20.0
"""Timeout of a download, in seconds."""
PARTITION_TIMEOUT = 5.0
"""Request timeout at a disconnected site, in seconds."""
# Longer than the default peer_timeout, so that the agents notice the outage.
_PARTITION_SECONDS = 15
_IMAGE_MIB = 8


def one_round(cloud, number):
    """Send each kind of request once at the edge; yield (kind, ms)."""
    client = apirequests.Client(cloud.sites[EDGE]['endpoint'])
    for kind, took in apirequests.requests(client, number, IMAGES, 0):
        yield kind, round(took / 1e6, 2)
        time.sleep(_PAUSE)


def requests(cloud, cell, wan):
    """Time every kind of request from one user, in rounds."""
    number = zlib.crc32(str(cell.point).encode())
    list(one_round(cloud, number))  # The first ones load modules.
    times: dict[str, list[float]] = collections.defaultdict(list)
    failures: list[str] = []
    with wan():
        end = time.monotonic() + _SECONDS
        while time.monotonic() < end:
            number += 1
            try:
                for kind, took in one_round(cloud, number):
                    times[kind].append(took)
            except (OSError, RuntimeError, http.client.HTTPException) as error:
                failures.append(str(error)[:200])
    return {'ms': times, 'failures': failures}


def _life_cycle(user):
    """Return the requests of one image's life cycle, by kind."""
    image = str(uuid.uuid4())
    return {
        'create': lambda: user.create(id=image),
        'show': lambda: user.show(image),
        'update': lambda: user.set(image, 'note', 'x'),
        'list': lambda: user.images(25),
        'delete': lambda: user.delete(image),
    }


def burst(cloud, cell, wan):
    """Run a user at every site at once, like the burst scenario of juice.

    First measures how long a new image takes to appear at all sites.
    """
    times: dict[str, list[float]] = collections.defaultdict(list)
    failures: list[str] = []

    def work(site):
        time.sleep(THINKING * cloud.names.index(site) / len(cloud.names))
        while time.monotonic() < end:
            for kind, ask in _life_cycle(cloud.user(site)).items():
                began = time.monotonic()
                try:
                    ask()
                except httpx.HTTPError as error:
                    failures.append(f'{kind}: {type(error).__name__}')
                    break
                if site != CORE:
                    times[kind].append(round(1000 * _since(began), 2))
                time.sleep(THINKING)

    with wan():
        began = time.monotonic()
        image = cloud.user(EDGE).create()

        # A request by ID would trigger the replication that is measured.
        def is_listed(site):
            with contextlib.suppress(httpx.HTTPError):
                return bool(cloud.user(site).images(id=image))

        cloud.wait_at_all(is_listed, f'image {image} is listed')
        spread = _since(began)
        end = time.monotonic() + _SECONDS
        map_concurrently(work, cloud.names)
    _remove(cloud, CORE, [image])
    return {'ms': times, 'spread_seconds': spread, 'failures': failures}


def _since(began):
    return round(time.monotonic() - began, 5)


def _remove(cloud, site, images):
    for image in images:
        cloud.user(site).delete(image)
    cloud.wait_until_shown(images[-1], None)


@functools.cache
def _images(directory):
    directory.mkdir()
    return sample_images.generated(directory, _IMAGE_MIB)


def _reads(cloud, image, data, site):
    """Return whether a site has read an image in time."""
    end, got = time.monotonic() + READ_LIMIT, bytearray()
    reader = cloud.reader(site, READ_LIMIT).http
    try:
        with reader.stream('GET', f'images/{image}/file') as answer:
            for block in answer.raise_for_status().iter_raw():
                got += block
                if time.monotonic() > end:
                    return False
    except httpx.HTTPError:
        return False
    if got != data:
        raise LabError(f'{site} served wrong bytes for image {image}')
    return True


def distribution(cloud, cell, wan):
    """Read a new image of the core, then its update, at all other sites."""
    figures, images = {}, []
    for version in ('first', 'updated'):
        path = _images(cloud.directory.parent / 'images')[version]
        disguised = sample_images.SubstitutedFile(path, str(cell.point))
        with contextlib.closing(disguised):
            data = disguised.read()
        images.append(cloud.user(CORE).create(data))
        cloud.wait_until_shown(images[-1], 'active')
        read = functools.partial(_reads, cloud, images[-1], data)
        with wan():
            before, began = cloud.sent(), time.monotonic()
            is_complete = all(map_concurrently(read, cloud.names[:-1]))
            seconds, after = _since(began), cloud.sent()
        if not is_complete:
            break
        figures[version] = {
            'seconds': seconds,
            'size': len(data),
            'not_zero': len(data) - data.count(0),
            'bytes': sum(after.values()) - sum(before.values()),
            'origin_bytes': after[CORE] - before[CORE],
        }
    _remove(cloud, CORE, images)
    return figures


def _works(ask):
    try:
        ask()
    except httpx.HTTPError:
        return False
    return True


def partition(cloud, cell, wan):
    """Disconnect the edge while both sides work, then reconnect it."""
    mark, edge = uuid.uuid4().hex, cloud.user(EDGE, PARTITION_TIMEOUT)
    kept, doomed = (cloud.user(EDGE).create(b'bits', name=mark) for _ in 'ab')
    cloud.wait_until_shown(doomed, 'active')
    tried = {
        'list': lambda: edge.images(25),
        'show': lambda: edge.show(kept),
        'download': lambda: edge.download(kept),
        'create': lambda: edge.create(b'more data', name=mark),
        'update': lambda: edge.set(kept, 'note', EDGE),
        'delete': lambda: edge.delete(doomed),
    }

    def view(site):
        images = cloud.user(site).images(name=mark)
        return {its['id']: (its['status'], its.get('note')) for its in images}

    def agree():
        with contextlib.suppress(httpx.HTTPError):
            here, there = map_concurrently(view, (EDGE, CORE))
            others = cloud.names[1:-1]
            return here == there and all(
                its == here for its in map_concurrently(view, others)
            )

    with wan():
        cloud.isolate(EDGE)
        began = time.monotonic()
        works = map_concurrently(_works, tried.values())
        cloud.user(CORE).set(kept, 'note', CORE)
        cloud.user(CORE).create(name=mark)
        # The partition lasts equally long for backends that respond at once.
        time.sleep(max(0.0, _PARTITION_SECONDS - _since(began)))
        cloud.heal()
        began = time.monotonic()
        processes.wait_for(agree, 'the sites agree after the heal', 300)
        seconds = _since(began)
    for image in view(EDGE):
        # A request that hung during the partition may have deleted the image.
        _works(functools.partial(edge.delete, image))
    cloud.wait_until_shown(kept, None)
    return {
        'works': dict(zip(tried, works, strict=True)),
        'heal_seconds': seconds,
    }
