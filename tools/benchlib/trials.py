# SPDX-License-Identifier: Apache-2.0
"""The trials of ``tools/bench compare``.

Each public method measures one part in a running lab, and yields (system,
figure, case, value) as soon as a value is known.
"""

import abc
import json
import shutil
import socket
import statistics
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from geolab import measuring, processes
from geolab.lab import Lab
from geolab.layout import Stores
from geolab.links_relay import link_name
from geolab.shaping import Shape

from benchlib import edge_client
from benchlib.edge_client import EdgeClient, Request
from benchlib.formats import ORIGIN, READER, Project, RemoteReads
from benchlib.samples import CACHE, CENTRAL, GEO, RSYNC

Values = Iterator[tuple[str, str, str, float]]

# The names of the measurements, as the report shows them.
LATENCY = 'Request, ms'
AVAILABLE = 'Operations that succeed, of 6'
FIRST_SECONDS = 'First image, s'
FIRST_MB = 'First image, MB'
UPDATE_SECONDS = 'Update, s'
UPDATE_MB = 'Update, MB'
ROLLOUT_SECONDS = 'Slowest site, s'
ROLLOUT_MB = 'Sent by the core, MB'
_SECOND_READ = 'Second download, s'
# The number of images that exist before requests are timed.
_CATALOGUE = 50
# How often each kind of request is timed.
_ROUNDS = 3
_PARTITION_TIMEOUT = 10
# Longer than the default peer_timeout, so that the agents notice the outage.
_PARTITION_SECONDS = 15
_SYNC_INTERVAL = 10
# By default, Glance accepts HTTP locations only on ports 80 and 443.
_WEB_PORT = 80
# The standard port of the rsync daemon.
_RSYNC_PORT = 873


def _concurrently(work: Callable[[Any], Any], items: Sequence) -> list:
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(work, items))


def _notes(images: Sequence[dict]) -> dict[str, str | None]:
    return {image['id']: image.get('note') for image in images}


class Trials(abc.ABC):
    """The trials that are the same with and without glance_geo.

    :param files: an image and its update, by format
    :param link: the shape of the link between any two sites
    :param runs: the number of samples of each figure
    :ivar api_sites: the site whose glance-api ``READER`` calls, by system
    """

    api_sites: dict[str, str]

    def __init__(
        self, lab: Lab, files: dict[str, list[Path]], link: str, runs: int
    ):
        self._lab, self._files, self._link = lab, files, link
        self._runs = runs
        self._edges: list[str] = []

    def start(self, edges: int) -> None:
        """Start the core site ``ORIGIN``, and a number of edge sites."""
        self._edges = [READER, *(f'edge{n}' for n in range(2, edges + 1))]

    def restore_links(self) -> None:
        """Undo any cut, and any change to the shape of the links."""
        self._lab.heal()
        self._lab.links.shape_all(Shape.parse(self._link))

    @abc.abstractmethod
    def _publish(self, project: Project, path: Path, system: str) -> str:
        """Add an image at the core; return its ID once the edges show it."""

    def requests(self) -> Values:
        """Time five kinds of request on a connection that stays open."""
        project = Project(self._lab)
        for _ in range(_CATALOGUE):
            last = project.create()
        for system, site in self.api_sites.items():
            client = EdgeClient(self._lab, site, project.token)
            processes.wait_for(
                lambda c=client: last in (c.send(Request('GET')) or ''),
                'the edge does not list the images',
            )
            for _ in range(self._runs):
                rounds = [edge_client.life_cycle() for _ in range(_ROUNDS)]
                seconds = client.time([r for c in rounds for r in c.values()])
                for index, kind in enumerate(rounds[0]):
                    median = statistics.median(
                        seconds[index :: len(rounds[0])]
                    )
                    yield system, LATENCY, kind, 1000 * median

    def partition(self) -> Values:
        """Disconnect the edge while both sides write, then reconnect it."""
        for run in range(self._runs):
            # End the partitions in different phases of the sync interval.
            extra = _SYNC_INTERVAL * run / self._runs
            yield from self._partition(_PARTITION_SECONDS + extra)

    def _partition(self, seconds: float) -> Values:
        project, name = Project(self._lab), uuid.uuid4().hex
        query = Request('GET', f'?name={name}')
        kept = project.create(name=name)
        clients = {
            system: EdgeClient(self._lab, site, project.token)
            for system, site in self.api_sites.items()
        }
        attempts = [
            (system, request)
            for system in clients
            for request in self._operations(project, system, name, kept)
        ]

        def succeeds(attempt: tuple[str, Request]) -> bool:
            system, request = attempt
            reply = clients[system].send(request, _PARTITION_TIMEOUT)
            return reply is not None

        def agrees(client: EdgeClient) -> bool:
            at_edge = json.loads(client.send(query) or '{"images": []}')
            at_core = project.call('GET', query.path)
            return _notes(at_edge['images']) == _notes(at_core['images'])

        def converge(client: EdgeClient) -> float:
            processes.wait_for(lambda: agrees(client), 'the sites differ', 120)
            return time.monotonic() - healed

        self._lab.isolate(READER)
        end = time.monotonic() + seconds
        project.create(name=name)
        successes = _concurrently(succeeds, attempts)
        time.sleep(max(0, end - time.monotonic()))
        self._lab.heal()
        healed = time.monotonic()
        delays = _concurrently(converge, list(clients.values()))
        for system, delay in zip(clients, delays, strict=True):
            pairs = zip(attempts, successes, strict=True)
            count = sum(ok for (owner, _), ok in pairs if owner == system)
            yield system, AVAILABLE, '', count
            yield system, 'Edge agrees with the core after, s', '', delay

    def _operations(
        self, project: Project, system: str, name: str, kept: str
    ) -> list[Request]:
        """Return six independent requests; one reads an image that the edge
        has downloaded before.
        """
        doomed = project.create(name=name)
        path = self._lab.directory / 'small.raw'
        path.write_text(name * 100)
        image = self._publish(project, path, system)
        project.download(READER, image, self.api_sites[system])
        return [
            Request('GET'),
            Request('GET', f'/{kept}'),
            Request('GET', f'/{image}/file'),
            edge_client.life_cycle(name)['create'],
            edge_client.set_note(kept, system),
            Request('DELETE', f'/{doomed}'),
        ]

    def rollout(self) -> Values:
        """Download a new image, in the last format, at all edges at once."""
        system = next(iter(self.api_sites))
        case, (path, _) = list(self._files.items())[-1]
        for _ in range(self._runs):
            project = Project(self._lab)
            image = self._publish(project, path, system)
            before = self._lab.links.sent()[ORIGIN]
            seconds, run = self._download(project, image, system, self._edges)
            sent = self._lab.links.sent()[ORIGIN] - before
            total = sum(run.bytes.values())
            yield system, ROLLOUT_SECONDS, case, max(seconds)
            yield system, ROLLOUT_MB, case, sent / 1e6
            yield system, 'On all links, MB', case, total / 1e6
            yield system, 'CPU load of the machine, %', case, 100 * run.cpu
            project.delete(image)

    def _download(
        self, project: Project, image: str, system: str, sites: Sequence[str]
    ) -> tuple[list[float], measuring.Run]:
        """Download an image at several sites at once; return their seconds."""
        source = ORIGIN if system == CENTRAL else ''
        with measuring.measured(self._lab) as run:
            seconds = _concurrently(
                lambda site: project.download(site, image, source), sites
            )
        return seconds, run


class StockTrials(Trials):
    """Glance without glance_geo, with its database and its data at the core.

    Clients call the core's glance-api (``CENTRAL``), or that of their site,
    which has an image cache (``CACHE``). The edges read the core's data
    through Glance's HTTP store, in place of a remote Ceph or Swift.
    """

    api_sites = {CENTRAL: ORIGIN, CACHE: READER}

    def start(self, edges: int) -> None:
        super().start(edges)
        # One worker may accept all downloads, and none must wait for a thread.
        self._lab.threads += edges
        self._lab.image_caches = caches = self._edges[: self._runs]
        self._lab.up(
            [*self._edges, ORIGIN],
            metadata='central-mariadb',
            wan=self._link,
            stores=Stores(('web',)),
            apis=[*caches, ORIGIN],
            stock=True,
        )
        self._host = urlsplit(self._lab.sites[ORIGIN]['endpoint']).hostname
        self._serve(
            _WEB_PORT,
            *(sys.executable, '-m', 'http.server', str(_WEB_PORT)),
            *('--directory', str(self._lab.directory / ORIGIN / 'files')),
        )

    def _serve(self, port: int, *command: str) -> None:
        """Start a server at the core; it stops with the lab."""

        def is_listening() -> bool:
            with socket.socket() as probe:
                return not probe.connect_ex((self._host, port))

        self._lab.spawn(ORIGIN, f'server-{port}', command)
        self._lab.wait(ORIGIN, f'server-{port}', is_listening)

    def _publish(self, project: Project, path: Path, system: str) -> str:
        image = project.upload(path, 'file')
        if system == CENTRAL:
            return image
        location = {'url': f'http://{self._host}:{_WEB_PORT}/{image}'}
        image = project.create(path.suffix[1:])
        project.call('POST', f'/{image}/locations', json=location)
        # Glance calculates the checksum after the image has become active.
        processes.wait_for(
            lambda: project.call('GET', f'/{image}')['checksum'],
            'Glance did not read the HTTP location',
            interval=0.5,
        )
        return image

    def transfers(self) -> Values:
        """Download each image, and update it with rsync.

        A download is limited by its link, so the runs take place at the same
        time, each at its own edge. An update is another whole file, and a
        cache fetches the whole file too, so only one format is measured there.
        """
        project = Project(self._lab)
        edges = self._edges[: self._runs]
        cases = [(CENTRAL, case) for case in self._files]
        for system, case in (*cases, (CACHE, cases[-1][1])):
            image = self._publish(project, self._files[case][0], system)
            seconds, run = self._download(project, image, system, edges)
            for site, took in zip(edges, seconds, strict=True):
                moved = run.bytes[link_name(site, ORIGIN)]
                yield system, FIRST_SECONDS, case, took
                yield system, FIRST_MB, case, moved / 1e6
        for _ in range(self._runs):
            yield CACHE, _SECOND_READ, case, project.download(READER, image)
        yield from self._rsync()

    def _rsync(self) -> Values:
        conf = self._lab.directory / 'rsyncd.conf'
        conf.write_text(
            'use chroot = no\nreverse lookup = no\nuid = 0\ngid = 0\n'
            + ''.join(
                f'[{case}]\npath = {updated.parent}\n'
                for case, (_, updated) in self._files.items()
            )
        )
        self._serve(
            _RSYNC_PORT,
            *('rsync', '--daemon', '--no-detach', f'--config={conf}'),
            f'--port={_RSYNC_PORT}',
        )
        target = self._lab.directory / READER / 'image'
        for case, (first, updated) in self._files.items():
            url = f'rsync://{self._host}:{_RSYNC_PORT}/{case}/{updated.name}'
            command = ['rsync', '-z', '--ignore-times', url, str(target)]
            for _ in range(self._runs):
                shutil.copyfile(first, target)
                with measuring.measured(self._lab) as run:
                    processes.check(*self._lab.command(READER, command))
                yield RSYNC, UPDATE_SECONDS, case, run.seconds
                yield RSYNC, UPDATE_MB, case, sum(run.bytes.values()) / 1e6


class GeoTrials(Trials):
    """glance_geo at every site, with its default options."""

    api_sites = {GEO: READER}

    def start(self, edges: int) -> None:
        super().start(edges)
        self._lab.timers = ''
        self._lab.up([ORIGIN, *self._edges], wan=self._link)

    def _publish(self, project: Project, path: Path, system: str) -> str:
        image = project.upload(path)
        for site in self._edges:
            project.wait_until_active(image, site)
        return image

    def transfers(self) -> Values:
        """Download each image and its update at the only edge."""
        for case, (first, updated) in self._files.items():
            reads = RemoteReads(self._lab, first, updated)
            for _ in range(self._runs):
                seconds, fraction, _ = reads.download()
                yield GEO, FIRST_SECONDS, case, seconds
                yield GEO, FIRST_MB, case, fraction * _megabytes(first)
            self._lab.links.shape_all(Shape())
            encoding = reads.upload_update()
            self.restore_links()
            for _ in range(self._runs):
                update = reads.update()
                moved = update['updated_bytes'] * _megabytes(updated)
                yield GEO, UPDATE_SECONDS, case, update['updated_seconds']
                yield GEO, UPDATE_MB, case, moved
            yield GEO, 'Encoding the update, s', case, encoding
            for _ in range(self._runs):
                yield GEO, _SECOND_READ, case, reads.download_again()
            reads.delete()


def _megabytes(path: Path) -> float:
    return path.stat().st_size / 1e6
