# SPDX-License-Identifier: Apache-2.0
"""Sites of a lab without glance-api, used as it would use them.

Each is a process of its own with the real reader, which asks the site's agent
for what is missing; so it can be left, as a client that goes away.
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

from benchlib.wanimages import Disguised, Noise
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.db import api
from glance_geo.replication.rpc.local import LocalAgent
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader
from glance_geo.store.upload import upload

# Nothing of this process runs yet that a fork could take away.
_FORK = multiprocessing.get_context('fork')
_SECONDS = 120.0
_NONCE = '0' * 16
# As operators have it: with the lab's own, ten idle agents take a quarter of a
# processor.
_SYNC_INTERVAL = 10.0

Image = tuple[str, str]
"""Its id, and the name of its manifest."""


class _Caller:
    """What the data API looks at in a request's context."""

    is_admin = True
    owner = project_id = '0' * 32
    can_see_deleted = False
    session = None
    read_only = False


class _Node:
    """What glance-api has of its node."""

    def __init__(self, folder: Path, site: str):
        self.agent = LocalAgent(str(folder / 'run' / 'agent.sock'))
        self.store = ChunkStore(folder / 'chunks')
        self.data: Any = api.load(
            f'sqlite:///{folder}/metadata.db', site, node_agent=self.agent
        )

    def put(self, path: Path, seed: str) -> Image:
        """Store a file as an image, in some disguise."""
        with contextlib.closing(Disguised(path, seed)) as source:
            return self._put(path.name, source, path.stat().st_size)

    def put_noise(self, size: int) -> Image:
        """Store an image of so many random bytes."""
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
        """Read an image once it can be read."""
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
        """Return when the site knows an image."""
        wait_for(
            lambda: self.data.records.get('image', image) is not None,
            f'{image} is not known',
            _SECONDS,
        )

    def wait_whole(self, image: str, manifest: str) -> None:
        """Return when the site lists an image as held: only then are others
        told by their difference from it."""
        wait_for(
            lambda: self.store.cached_count(image, bytes.fromhex(manifest)),
            f'{image} does not count as whole',
            _SECONDS,
        )

    def stored_under(
        self, image: str, manifest: str, ranges: Sequence[tuple[int, int]]
    ) -> int:
        """Return the stored bytes of the chunks under some (start, length)."""
        view = self.store.view([image], bytes.fromhex(manifest))
        tables = ManifestIndex(lambda: view, TableCache())
        names = {
            name
            for start, length in ranges
            for _, _, name in tables.window(start, start + length)
        }
        return sum(place.stored for place in view.locate(names).values())

    def read(
        self,
        image: str,
        manifest: str,
        start: int = 0,
        length: int | None = None,
    ) -> tuple[float, float]:
        """Read an image, or a range of it; return the seconds until the first
        byte, and until the last."""
        began = time.monotonic()
        reader = ImageReader(
            self.store, image, bytes.fromhex(manifest), self.agent
        )
        pieces, size = reader.read(start, length)
        size = size if length is None else length
        got = len(next(pieces))
        first = time.monotonic() - began
        got += sum(map(len, pieces))
        if got != size:
            raise LabError(f'{image}: {got} bytes of {size}')
        return first, time.monotonic() - began


def _serve(folder: Path, site: str, asked: Any) -> None:
    node = _Node(folder, site)
    while True:
        try:
            call, arguments = asked.recv()
        except EOFError:
            return
        found = failure = None
        try:
            found = getattr(node, call)(*arguments)
        except Exception as error:
            failure = f'{call} at {site}: {error or repr(error)}'
        asked.send((found, failure))


class Site:
    """A site, from outside: ``ask`` does one of the methods of ``_Node``."""

    def __init__(self, lab: Any, name: str):
        self.lab, self.name = lab, name
        self._begin()

    def _begin(self) -> None:
        self._answers, asked = _FORK.Pipe()
        self._process = _FORK.Process(
            target=_serve,
            args=(self.lab.folder / self.name, self.name, asked),
            daemon=True,
        )
        self._process.start()
        asked.close()

    def begin(self, call: str, *arguments: Any) -> None:
        self._answers.send((call, arguments))

    def answered(self, seconds: float) -> bool:
        """Wait so long at most; say whether there is an answer."""
        return self._answers.poll(seconds)

    def answer(self) -> Any:
        """Return the answer to what was begun.

        :raises LabError: it failed
        """
        try:
            found, error = self._answers.recv()
        except EOFError:
            raise LabError(f'the reader at {self.name} ended') from None
        if error:
            raise LabError(error)
        return found

    def ask(self, call: str, *arguments: Any) -> Any:
        self.begin(call, *arguments)
        return self.answer()

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._answers.close()

    def leave(self) -> None:
        """Leave what is being read; the site forgets that it was wanted."""
        self.close()
        self.lab.kill(self.name, 'agent')
        self.lab.start(self.name, 'agent')
        self._begin()


def new_lab(folder: Path) -> Lab:
    """Return a lab, not up yet, whose agents sync as often as by default."""
    lab = Lab(folder)
    lab.sync_interval = _SYNC_INTERVAL
    return lab


def publish(sites: Sequence[Site], path: Path, seed: str) -> Image:
    """Store an image at the first site; return when the others know it."""
    image: Image = sites[0].ask('put', path, seed)
    for site in sites[1:]:
        site.ask('wait', image[0])
    return image


@contextlib.contextmanager
def connected(
    folder: Path, names: Sequence[str], wan: str
) -> Iterator[tuple[Lab, list[Site]]]:
    """Yield a new lab and its sites, each with an open connection to the
    first one. Nothing is left of it in the end.

    :param wan: the shape of all links
    """
    lab, sites = new_lab(folder), []
    try:
        lab.up(names, wan=wan, apis=())
        sites += [Site(lab, name) for name in names]
        opening = publish(sites, Path(__file__), '')
        for site in sites[1:]:
            site.ask('first_read', *opening)
        yield lab, sites
    finally:
        for site in sites:
            site.close()
        lab.down()
    shutil.rmtree(folder)
