# SPDX-License-Identifier: Apache-2.0
"""Measure downloads through glance-api, for each image format and link speed.

Each measurement uses private images of a new project. Chunks are deduplicated
only within a project, so the reading site starts without any of the data.
"""

import argparse
import dataclasses
import math
import os
import shutil
import statistics
import tempfile
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
from geolab import measuring, processes
from geolab.lab import Lab
from geolab.layout import Stores
from geolab.processes import LabError
from geolab.shaping import Shape

from benchlib import (
    Unavailable,
    minimal_loop,
    storeinputs,
    wanimages,
    wansites,
)
from glance_geo.core.transfer.blocks import EncodingMode

_DESCRIPTION = """\
Upload an image and its updated version to one site as raw, qcow2 and
compressed qcow2. Download both through the glance-api of a second site, and
compare the first download with a download from Glance's file store over the
same link. Also compare local downloads and disk usage with the file store.

Needs root, curl and qemu-img. Example, with your own raw images:

  tools/bench formats --pair old.raw new.raw --links 100mbit,unshaped
"""
_FORMATS = {
    'raw': ('raw',),
    'qcow2': ('qcow2',),
    'compressed': ('qcow2', '-c'),
}
"""The output format and options of ``qemu-img convert`` for each format."""
_SITES = _ORIGIN, _READER = 'paris', 'rennes'
_STORE_DIRECTORIES = {'geo': 'chunks', 'file': 'files'}
_UNSHAPED = 'unshaped'
_LOCAL_ROUNDS = 5
_BURST_READERS, _BURST_ROUNDS = 8, 3
_TIMEOUT_SECONDS = 600


@dataclasses.dataclass(frozen=True)
class RemoteRead:
    """The first download of an image and of its update at another site.

    :ivar seconds: duration of the first download
    :ivar stock_seconds: duration of a download of the same file over the link,
        from the origin's file store
    :ivar updated_seconds: duration of the download of the update
    :ivar first_bytes: bytes on the link, as a fraction of the file size
    :ivar stock_bytes: the same for the download from the file store
    :ivar updated_bytes: the same for the update
    :ivar cpu_per_gb: CPU seconds of both agents per GB of the first file
    :ivar minimal_cpu_per_gb: the same for ``minimal_loop``
    """

    seconds: float
    stock_seconds: float
    updated_seconds: float
    first_bytes: float
    stock_bytes: float
    updated_bytes: float
    cpu_per_gb: float
    minimal_cpu_per_gb: float


@dataclasses.dataclass(frozen=True)
class LocalRead:
    """The download speed and disk usage of one store at an image's own site.

    :ivar seconds: median duration
    :ivar cpu_per_gb: CPU seconds of glance-api per GB
    :ivar stored_bytes: growth of the store after the upload of the image
    :ivar updated_stored_bytes: further growth after the upload of the update
    :ivar burst_seconds: median duration of eight simultaneous downloads
    :ivar burst_cpu_per_gb: CPU seconds of glance-api per GB that they receive
    """

    seconds: float
    cpu_per_gb: float
    stored_bytes: int
    updated_stored_bytes: int
    burst_seconds: float = math.nan
    burst_cpu_per_gb: float = math.nan


class Project:
    """A client of both sites, in a new project."""

    def __init__(self, lab: Lab):
        self._lab = lab
        self._http = httpx.Client(
            timeout=_TIMEOUT_SECONDS,
            trust_env=False,
            headers={'X-Auth-Token': f'bench:{uuid.uuid4()}:admin'},
            limits=httpx.Limits(max_keepalive_connections=0),
        )

    def _images(self, site: str) -> str:
        return f'{self._lab.sites[site]["endpoint"]}/v2/images'

    def upload(self, path: Path, store: str = 'geo') -> str:
        """Upload a file to the origin; return the image ID once the other site
        lists the image as active.
        """
        formats = {'disk_format': path.suffix[1:], 'container_format': 'bare'}
        response = self._http.post(self._images(_ORIGIN), json=formats)
        image: str = response.raise_for_status().json()['id']
        with open(path, 'rb') as file:
            self._http.put(
                f'{self._images(_ORIGIN)}/{image}/file',
                content=file,
                headers={
                    'Content-Type': 'application/octet-stream',
                    'X-Image-Meta-Store': store,
                },
            ).raise_for_status()
        processes.wait_for(
            lambda: self._is_active(image), f'{image} was not replicated'
        )
        return image

    def _is_active(self, image: str) -> bool:
        response = self._http.get(f'{self._images(_READER)}/{image}')
        return response.is_success and response.json()['status'] == 'active'

    def download(self, site: str, image: str, source: str = '') -> float:
        """Download an image and discard the data; return the seconds taken.

        :param site: the site at which the client runs
        :param source: the site whose glance-api is asked; by default ``site``
        """
        token = self._http.headers['X-Auth-Token']
        command = [
            *('curl', '--silent', '--show-error', '--fail', '--noproxy', '*'),
            *('--header', f'X-Auth-Token: {token}', '--output', os.devnull),
            *('--write-out', '%{http_code} %{time_total}'),
            f'{self._images(source or site)}/{image}/file',
        ]
        output = processes.check(*self._lab.command(site, command))
        status, seconds = output.split()
        if status != '200':
            raise LabError(f'the download of {image} returned HTTP {status}')
        return float(seconds)

    def delete(self, image: str) -> None:
        url = f'{self._images(_ORIGIN)}/{image}'
        self._http.delete(url).raise_for_status()


def _convert(source: Path, stem: Path, name: str) -> Path:
    target = stem.with_suffix(f'.{_FORMATS[name][0]}')
    processes.check(
        ['qemu-img', 'convert', '-O', *_FORMATS[name], source, target]
    )
    return target


def _read_remotely(
    lab: Lab, first: Path, updated: Path, minimal_cpu: float
) -> RemoteRead:
    project = Project(lab)
    first_id = project.upload(first)
    cpu_before = processes.cpu_seconds(lab.directory, 'agent')
    with measuring.measured(lab) as first_read:
        seconds = project.download(_READER, first_id)
    cpu = processes.cpu_seconds(lab.directory, 'agent') - cpu_before
    stock_id = project.upload(first, 'file')
    with measuring.measured(lab) as stock_read:
        stock_seconds = project.download(_READER, stock_id, source=_ORIGIN)
    project.delete(stock_id)
    updated_id = project.upload(updated)
    with measuring.measured(lab) as updated_read:
        updated_seconds = project.download(_READER, updated_id)
    size = first.stat().st_size
    return RemoteRead(
        seconds,
        stock_seconds,
        updated_seconds,
        sum(first_read.bytes.values()) / size,
        sum(stock_read.bytes.values()) / size,
        sum(updated_read.bytes.values()) / updated.stat().st_size,
        cpu / size * 1e9,
        minimal_cpu / size * 1e9,
    )


def _disk_bytes(directory: Path) -> int:
    files = (path for path in directory.rglob('*') if path.is_file())
    return sum(path.stat().st_size for path in files)


def _read_in_bursts(
    lab: Lab, project: Project, image: str, size: int
) -> tuple[float, float]:
    """Return the seconds and the CPU seconds per GB of simultaneous reads."""
    cpu_before = processes.cpu_seconds(lab.directory, 'glance-api')
    sites, images = [_ORIGIN] * _BURST_READERS, [image] * _BURST_READERS
    with ThreadPoolExecutor(_BURST_READERS) as pool:
        seconds = statistics.median(
            max(pool.map(project.download, sites, images))
            for _ in range(_BURST_ROUNDS)
        )
    cpu = processes.cpu_seconds(lab.directory, 'glance-api') - cpu_before
    return seconds, cpu / (_BURST_ROUNDS * _BURST_READERS * size / 1e9)


def _read_locally(
    lab: Lab, path: Path, updated: Path, store: str
) -> LocalRead:
    project = Project(lab)
    directory = lab.directory / _ORIGIN / _STORE_DIRECTORIES[store]
    bytes_before = _disk_bytes(directory)
    image = project.upload(path, store)
    bytes_with_image = _disk_bytes(directory)
    project.download(_ORIGIN, image)  # fills the page cache
    cpu_before = processes.cpu_seconds(lab.directory, 'glance-api')
    seconds = [project.download(_ORIGIN, image) for _ in range(_LOCAL_ROUNDS)]
    cpu = processes.cpu_seconds(lab.directory, 'glance-api') - cpu_before
    gigabytes = _LOCAL_ROUNDS * path.stat().st_size / 1e9
    burst = _read_in_bursts(lab, project, image, path.stat().st_size)
    project.upload(updated, store)
    return LocalRead(
        statistics.median(seconds),
        cpu / gigabytes,
        bytes_with_image - bytes_before,
        _disk_bytes(directory) - bytes_with_image,
        *burst,
    )


def _shape(link: str) -> str:
    if link == _UNSHAPED:
        return 'delay=0ms'
    rate, _, delay = link.partition('@')
    return f'delay={delay or "5ms"},rate={rate}'


def _measure(
    lab: Lab,
    files: dict[str, list[Path]],
    links: Sequence[str],
    progress: Callable[[str], None],
) -> dict[str, Any]:
    results: dict[str, Any] = {'sizes': {}, 'local': {}, 'remote': {}}
    minimal_cpu = {}
    for name, (first, updated) in files.items():
        progress(f'{name}, local')
        results['sizes'][name] = first.stat().st_size
        results['local'][name] = {
            store: dataclasses.asdict(
                _read_locally(lab, first, updated, store)
            )
            for store in _STORE_DIRECTORIES
        }
        minimal_cpu[name] = minimal_loop.cpu_seconds(
            first, lab.directory / _ORIGIN / 'etc' / 'keys'
        )
    for link in links:
        lab.link(*_SITES, [_shape(link)])
        # Discard the agent's measurements of the previous link.
        lab.kill(_READER, 'agent')
        lab.start(_READER, 'agent')
        reads = results['remote'][link] = {}
        for name, (first, updated) in files.items():
            progress(f'{name}, {link}')
            reads[name] = dataclasses.asdict(
                _read_remotely(lab, first, updated, minimal_cpu[name])
            )
    return results


def _sources(options: argparse.Namespace, work: Path) -> Sequence[Path]:
    if options.pair:
        return options.pair
    if options.quick:
        images = wanimages.generated(work, 16, 0, seed=1)
        return images.first, images.updated
    return storeinputs.make(
        options.images.resolve(), ('bookworm-cloud', wanimages.REBUILT)
    )


def run(
    options: argparse.Namespace, progress: Callable[[str], None]
) -> dict[str, Any]:
    """Run the benchmark.

    :returns: ``sizes`` by format; ``local``, a ``LocalRead`` by format and
        store; and ``remote``, a ``RemoteRead`` by link and format
    :raises Unavailable: a requirement is missing, or a measurement failed
    """
    if not shutil.which('qemu-img'):
        raise Unavailable('qemu-img is not installed (qemu-utils)')
    if not shutil.which('curl'):
        raise Unavailable('curl is not installed')
    links = list(filter(None, options.links.split(',')))
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as directory:
        work = Path(directory)
        lab = wansites.new_lab(work / 'lab')
        try:
            for link in links:
                Shape.parse(_shape(link))
            progress('converting the images')
            sources = _sources(options, work)
            files = {
                name: [
                    _convert(source, work / f'{name}-{number}', name)
                    for number, source in enumerate(sources)
                ]
                for name in options.formats
            }
            lab.up(
                _SITES,
                wan='delay=0ms',
                stores=Stores(('geo', 'file')),
                extra=(
                    '[glance_geo]',
                    f'transfer_encoding = {options.encoding}',
                ),
            )
            try:
                lab.links.route_to(_ORIGIN)
                return _measure(lab, files, links, progress)
            finally:
                lab.down()
        except LabError as error:
            raise Unavailable(str(error)) from error


def table(results: dict[str, Any]) -> str:
    """Return the results of ``run`` as text."""
    lines = [
        'First download at another site',
        '',
        f'{"":26}{"seconds":>27}{"bytes / file":>27}{"CPU s / GB":>18}',
        f'{"link":14}{"format":12}{"geo":>9}{"stock":>9}{"update":>9}'
        f'{"geo":>9}{"stock":>9}{"update":>9}{"agents":>9}{"minimal":>9}',
    ]
    for link, reads in results['remote'].items():
        for name, read in reads.items():
            cells = ''.join(f'{value:9.2f}' for value in read.values())
            lines.append(f'{link:14}{name:12}{cells}')
    lines += [
        '',
        'Local download',
        '',
        f'{"":22}{"MB/s":>27}{"CPU s / GB":>18}{"MB in geo store":>18}'
        f'{"8 readers, seconds":>27}',
        f'{"format":12}{"MB":>10}{"geo":>9}{"file":>9}{"ratio":>9}{"geo":>9}'
        f'{"file":>9}{"first":>9}{"update":>9}'
        f'{"geo":>9}{"file":>9}{"ratio":>9}',
    ]
    for name, stores in results['local'].items():
        geo, file = LocalRead(**stores['geo']), LocalRead(**stores['file'])
        megabytes = results['sizes'][name] / 1e6
        lines.append(
            f'{name:12}{megabytes:10.0f}{megabytes / geo.seconds:9.0f}'
            f'{megabytes / file.seconds:9.0f}{file.seconds / geo.seconds:9.2f}'
            f'{geo.cpu_per_gb:9.2f}{file.cpu_per_gb:9.2f}'
            f'{geo.stored_bytes / 1e6:9.0f}'
            f'{geo.updated_stored_bytes / 1e6:9.0f}'
            f'{geo.burst_seconds:9.2f}{file.burst_seconds:9.2f}'
            f'{geo.burst_seconds / file.burst_seconds:9.2f}'
        )
    return '\n'.join(lines)


def add(commands: Any) -> argparse.ArgumentParser:
    """Add the command; return its parser."""
    parser: argparse.ArgumentParser = commands.add_parser(
        'formats',
        help='download raw, qcow2 and compressed qcow2 images through '
        'glance-api, locally and over links of several speeds (needs root)',
        description=_DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        '--links',
        default=f'10mbit,20mbit,100mbit,1gbit,{_UNSHAPED}',
        metavar='RATE,RATE',
        help='link speeds; shaped links have a delay of 5 ms each way, '
        'or the delay that follows, as in 100mbit@50ms (default: %(default)s)',
    )
    parser.add_argument(
        '--formats',
        nargs='+',
        choices=list(_FORMATS),
        default=list(_FORMATS),
        help='the image formats to measure (default: all)',
    )
    parser.add_argument(
        '--encoding',
        choices=[mode.value for mode in EncodingMode],
        default=EncodingMode.AUTO.value,
        help='the transfer_encoding of both sites (default: %(default)s)',
    )
    source = parser.add_mutually_exclusive_group()
    source.add_argument(
        '--images',
        type=Path,
        metavar='DIR',
        default=Path('.cache/bench-images'),
        help='directory of Debian images; missing images are built with '
        'tools/make-images (default: %(default)s)',
    )
    source.add_argument(
        '--pair',
        type=Path,
        nargs=2,
        metavar=('OLD', 'NEW'),
        help='use this image and its updated version',
    )
    source.add_argument(
        '--quick', action='store_true', help='use small generated images'
    )
    return parser
