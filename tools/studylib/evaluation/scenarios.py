# SPDX-License-Identifier: Apache-2.0
"""What is done in a cell. Scenarios use Glance's public API alone, so that a
stock Glance runs the very same.

Each gets a cloud whose links are a LAN, prepares, measures inside ``with
wan():``, removes what it made, and returns its figures as JSON has them.
"""

import collections
import contextlib
import functools
import http.client
import time
import uuid
import zlib

import httpx
from benchlib import apirequests, wanimages
from geolab import processes
from geolab.processes import LabError

from studylib.evaluation.clouds import CORE, EDGE, IMAGES, together

_SECONDS = 5.0
# Other sites work on each write, and would have processors of their own.
_PAUSE = 0.01
THINKING = 0.25
"""Seconds between the requests of one user in a burst."""
READ_LIMIT = 20.0
"""Seconds after which a download is given up."""
CUT_PATIENCE = 5.0
"""Seconds that a user waits for an answer at a site without links."""
_IMAGE_MIB = 8


def one_round(cloud, number):
    """Yield (kind, ms) of each kind of request, asked once at the edge."""
    client = apirequests.Client(cloud.sites[EDGE]['endpoint'])
    for kind, took in apirequests.requests(client, number, IMAGES, 0):
        yield kind, round(took / 1e6, 2)
        time.sleep(_PAUSE)


def requests(cloud, cell, wan):
    """One user asks every kind of request, in rounds."""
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


def _life(user):
    """Return what a user does with one image, by kind of request."""
    image = str(uuid.uuid4())
    return {
        'create': lambda: user.create(id=image),
        'show': lambda: user.show(image),
        'update': lambda: user.set(image, 'note', 'x'),
        'list': lambda: user.images(25),
        'delete': lambda: user.delete(image),
    }


def burst(cloud, cell, wan):
    """A user at every site works at once: the burst of juice. Before that,
    it is timed how soon a new image is shown everywhere."""
    times: dict[str, list[float]] = collections.defaultdict(list)
    failures: list[str] = []

    def work(site):
        time.sleep(THINKING * cloud.names.index(site) / len(cloud.names))
        while time.monotonic() < end:
            for kind, ask in _life(cloud.user(site)).items():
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
        cloud.wait_until_shown(image, 'queued')
        spread = _since(began)
        end = time.monotonic() + _SECONDS
        together(work, cloud.names)
    _remove(cloud, CORE, [image])
    return {'ms': times, 'spread_seconds': spread, 'failures': failures}


def _since(began):
    return round(time.monotonic() - began, 5)


def _remove(cloud, site, images):
    for image in images:
        cloud.user(site).delete(image)
    cloud.wait_until_shown(images[-1], None)


@functools.cache
def _images(folder):
    folder.mkdir()
    return wanimages.generated(folder, _IMAGE_MIB, 0, 1)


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
    """All other sites read a new image of the core at once; then its next
    version."""
    figures, made = {}, []
    for version in ('first', 'updated'):
        path = _images(cloud.folder.parent / 'images').path(version)
        disguised = wanimages.Disguised(path, str(cell.point))
        with contextlib.closing(disguised):
            data = disguised.read()
        made.append(cloud.user(CORE).create(data))
        cloud.wait_until_shown(made[-1], 'active')
        read = functools.partial(_reads, cloud, made[-1], data)
        with wan():
            before, began = cloud.sent(), time.monotonic()
            is_whole = all(together(read, cloud.names[:-1]))
            seconds, after = _since(began), cloud.sent()
        if not is_whole:
            break
        figures[version] = {
            'seconds': seconds,
            'size': len(data),
            'not_zero': len(data) - data.count(0),
            'bytes': sum(after.values()) - sum(before.values()),
            'origin_bytes': after[CORE] - before[CORE],
        }
    _remove(cloud, CORE, made)
    return figures


def _works(ask):
    try:
        ask()
    except httpx.HTTPError:
        return False
    return True


def partition(cloud, cell, wan):
    """The edge loses its links while both sides work; then it is healed."""
    mark, edge = uuid.uuid4().hex, cloud.user(EDGE, CUT_PATIENCE)
    kept, doomed = (cloud.user(EDGE).create(b'bits', name=mark) for _ in 'ab')
    cloud.wait_until_shown(doomed, 'active')
    tried = {
        'list': lambda: edge.images(25),
        'show': lambda: edge.show(kept),
        'download': lambda: edge.download(kept),
        'create': lambda: edge.create(b'more bits', name=mark),
        'update': lambda: edge.set(kept, 'note', EDGE),
        'delete': lambda: edge.delete(doomed),
    }

    def view(site):
        images = cloud.user(site).images(name=mark)
        return {its['id']: (its['status'], its.get('note')) for its in images}

    def agree():
        with contextlib.suppress(httpx.HTTPError):
            here, there = together(view, (EDGE, CORE))
            others = cloud.names[1:-1]
            return here == there and all(
                its == here for its in together(view, others)
            )

    with wan():
        cloud.isolate(EDGE)
        began = time.monotonic()
        works = together(_works, tried.values())
        cloud.user(CORE).set(kept, 'note', CORE)
        cloud.user(CORE).create(name=mark)
        # The cut lasts as long for those that answer at once.
        time.sleep(max(0.0, CUT_PATIENCE - _since(began)))
        cloud.heal()
        began = time.monotonic()
        processes.wait_for(agree, 'the sites agree after the heal', 300)
        seconds = _since(began)
    for image in view(EDGE):
        # A request that hung in the cut may have got there first.
        _works(functools.partial(edge.delete, image))
    cloud.wait_until_shown(kept, None)
    return {
        'works': dict(zip(tried, works, strict=True)),
        'heal_seconds': seconds,
    }
