# SPDX-License-Identifier: Apache-2.0
"""Upload and read images at lab sites as glance-api would, without running it.

Each site gets a process with the real image reader, which requests missing
chunks from the site's agent. Killing the process imitates a client that
disconnects.
"""

import contextlib
import multiprocessing
import shutil
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from geolab.lab import Lab
from geolab.processes import LabError, wait_for

from benchlib.wanimages import Noise, SubstitutedFile
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.db import api
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader
from glance_geo.store.upload import upload

# Forking is safe: this process runs no threads yet.
_FORK = multiprocessing.get_context('fork')
_SECONDS = 120.0
_NONCE = '0' * 16
# The production default. With the lab's shorter interval, ten idle agents use
# a quarter of a CPU.
_SYNC_INTERVAL = 10.0

Image = tuple[str, str]
"""(image ID, manifest name)."""


class _Caller:
    """The attributes of a request context that the data API reads."""

    is_admin = True
    owner = project_id = '0' * 32
    can_see_deleted = False
    session = None
    read_only = False


class _Node:
    """The parts of a node that glance-api uses."""

    def __init__(self, directory: Path, site: str):
        self.agent = LocalAgent(str(directory / 'run' / 'agent.sock'))
        self.store = ChunkStore(directory / 'chunks')
        self.data: Any = api.load(
            f'sqlite:///{directory}/metadata.db', site, node_agent=self.agent
        )

    def put(self, path: Path, seed: str) -> Image:
        """Store a file as an image, with a seeded byte substitution."""
        with contextlib.closing(SubstitutedFile(path, seed)) as source:
            return self._put(path.name, source, path.stat().st_size)

    def put_noise(self, size: int) -> Image:
        """Store an image of ``size`` random bytes."""
        return self._put('noise', Noise(size), size)

    def _put(self, name: str, source: Any, size: int) -> Image:
        image = str(uuid.uuid4())
        stored = upload(self.store, image, _NONCE, source, size, 'sha512')
        uri = location.issue(
            'geo', image, stored.manifest, _NONCE, 'k1', b'k' * 32
        ).uri
        self.data.image_create(
            _Caller(),
            {
                'id': image,
                'name': name,
                'status': 'active',
                'visibility': 'public',
                'disk_format': 'raw',
                'container_format': 'bare',
                'size': size,
                'locations': [
                    {'url': uri, 'metadata': {}, 'status': 'active'}
                ],
            },
        )
        return image, stored.manifest.hex()

    def first_read(self, image: str, manifest: str) -> None:
        """Read an image, retrying until it is available."""
        deadline = time.monotonic() + _SECONDS
        while True:
            try:
                self.read(image, manifest)
                return
            except errors.GeoError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)

    def wait(self, image: str) -> None:
        """Wait until the site has the image's record."""
        wait_for(
            lambda: self.data.records.get('image', image) is not None,
            f'the record of image {image} was not replicated',
            _SECONDS,
        )

    def wait_whole(self, image: str, manifest: str) -> None:
        """Wait until the replica is complete and usable as a delta base."""
        wait_for(
            lambda: self.store.cached_count(image, bytes.fromhex(manifest)),
            f'the replica of {image} is not complete',
            _SECONDS,
        )

    def stored_under(
        self, image: str, manifest: str, ranges: Sequence[tuple[int, int]]
    ) -> int:
        """Return the stored size of the chunks in (start, length) ranges."""
        view = self.store.view([image], bytes.fromhex(manifest))
        index = ManifestIndex(bytes.fromhex(manifest), view.read)
        names = {
            name
            for start, length in ranges
            for _, name in index.chunks_between(start, start + length)
        }
        return sum(place.stored for place in view.locate(names).values())

    def read(
        self,
        image: str,
        manifest: str,
        start: int = 0,
        length: int | None = None,
    ) -> tuple[float, float]:
        """Read an image or range; return seconds to first and last byte."""
        started = time.monotonic()
        reader = ImageReader(
            self.store, image, bytes.fromhex(manifest), self.agent
        )
        pieces, size = reader.read(start, length)
        size = size if length is None else length
        received = len(next(pieces))
        first = time.monotonic() - started
        received += sum(map(len, pieces))
        if received != size:
            raise LabError(f'{image}: {received} bytes of {size}')
        return first, time.monotonic() - started


def _serve(directory: Path, site: str, pipe: Any) -> None:
    node = _Node(directory, site)
    while True:
        try:
            call, arguments = pipe.recv()
        except EOFError:
            return
        result = failure = None
        try:
            result = getattr(node, call)(*arguments)
        except Exception as error:
            failure = f'{call} at {site}: {error or repr(error)}'
        pipe.send((result, failure))


class Site:
    """A proxy for a site's process; ``ask`` calls a method of ``_Node``."""

    def __init__(self, lab: Any, name: str):
        self.lab, self.name = lab, name
        self._begin()

    def _begin(self) -> None:
        self._answers, pipe = _FORK.Pipe()
        self._process = _FORK.Process(
            target=_serve,
            args=(self.lab.directory / self.name, self.name, pipe),
            daemon=True,
        )
        self._process.start()
        pipe.close()

    def begin(self, call: str, *arguments: Any) -> None:
        self._answers.send((call, arguments))

    def answered(self, seconds: float) -> bool:
        """Wait up to ``seconds``; return whether a result is available."""
        return self._answers.poll(seconds)

    def answer(self) -> Any:
        """Return the result of the call that ``begin`` started.

        :raises LabError: the call failed
        """
        try:
            result, error = self._answers.recv()
        except EOFError:
            raise LabError(f'the reader at {self.name} exited') from None
        if error:
            raise LabError(error)
        return result

    def ask(self, call: str, *arguments: Any) -> Any:
        self.begin(call, *arguments)
        return self.answer()

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._answers.close()

    def leave(self) -> None:
        """Abort the current read, and restart the agent to cancel its
        download.
        """
        self.close()
        self.lab.kill(self.name, 'agent')
        self.lab.start(self.name, 'agent')
        self._begin()


def new_lab(directory: Path) -> Lab:
    """Return a lab, not yet started, with the default sync interval."""
    lab = Lab(directory)
    lab.sync_interval = _SYNC_INTERVAL
    return lab


def publish(sites: Sequence[Site], path: Path, seed: str) -> Image:
    """Store an image at the first site; wait until all have its record."""
    image: Image = sites[0].ask('put', path, seed)
    for site in sites[1:]:
        site.ask('wait', image[0])
    return image


@contextlib.contextmanager
def connected(
    directory: Path, names: Sequence[str], wan: str
) -> Iterator[tuple[Lab, list[Site]]]:
    """Yield a new lab and its sites, each connected to the first site.

    The lab is stopped and deleted afterwards.

    :param wan: the shape of all links
    """
    lab, sites = new_lab(directory), []
    try:
        lab.up(names, wan=wan, apis=())
        sites += [Site(lab, name) for name in names]
        warm_up = publish(sites, Path(__file__), '')
        for site in sites[1:]:
            site.ask('first_read', *warm_up)
        yield lab, sites
    finally:
        for site in sites:
            site.close()
        lab.down()
    shutil.rmtree(directory)
