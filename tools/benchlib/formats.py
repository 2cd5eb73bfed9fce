# SPDX-License-Identifier: Apache-2.0
"""Measure downloads through glance-api, for each image format and link speed.

Each format uses private images of a new project. Chunks are deduplicated only
within a project, so the reading site starts without any of the data. It evicts
its replica after each run.
"""

import argparse
import dataclasses
import functools
import math
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
from geolab import measuring, processes
from geolab.lab import Lab
from geolab.layout import Stores
from geolab.processes import LabError
from geolab.shaping import Shape

from benchlib import Unavailable, minimal_loop, sample_images, storeinputs
from glance_geo.core.transfer.blocks import EncodingMode

_DESCRIPTION = """\
Upload an image and its updated version to one site as raw, qcow2 and
compressed qcow2. Download both through the glance-api of a second site.
The parts are:

  local   downloads and disk usage at the origin, against Glance's file store
  first   the first download, against one from the file store on the same link
  update  the update, after the origin has encoded it
  cold    the update, while the origin is encoding it
  range   a range read of 64 KiB during the first download

Needs root, curl and qemu-img. Example, with your own raw images:

  tools/bench formats --pair old.raw new.raw --links 100mbit,unshaped
"""
_FORMATS = {
    'raw': ('raw',),
    'qcow2': ('qcow2',),
    'compressed': ('qcow2', '-c'),
}
"""The output format and options of ``qemu-img convert`` for each format."""
SITES = ORIGIN, READER = 'paris', 'rennes'
_STORE_DIRECTORIES = {'geo': 'chunks', 'file': 'files'}
_DEBIAN = 'bookworm-cloud', 'bookworm-rebuilt'
_UNSHAPED = 'unshaped'
_LOCAL_ROUNDS = 5
# The concurrent downloads of one burst.
_BURST_READERS = 8
# The number of bursts that are timed.
_BURST_ROUNDS = 3
_TIMEOUT_SECONDS = 600
# An agent checks its store and contacts its peers after it has started.
_STARTUP_SECONDS = 2
_PARTS = 'local', 'first', 'update', 'cold', 'range'
# The size of a range that is read during a download.
_RANGE_BYTES = 64 * 1024
# The number of ranges that are timed.
_RANGES = 9
# The delay before the first range, in which the download fills the link.
_RANGES_AFTER_SECONDS = 5
_COLUMNS = {
    'seconds': 'first s',
    'stock_seconds': 'stock s',
    'first_bytes': 'bytes',
    'cpu_per_gb': 'CPU/GB',
    'minimal_cpu_per_gb': 'minimal',
    'updated_seconds': 'update s',
    'updated_bytes': 'bytes',
    'updated_cpu': 'CPU s',
    'cold_seconds': 'cold s',
    'cold_bytes': 'bytes',
    'range_seconds': 'range s',
}
"""The headings of the figures in the table. Bytes are those on the link, as a
fraction of the file size. CPU time is that of both agents and the encoder."""

Figures = dict[str, float]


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
    """A client of a lab's sites, in a new project."""

    def __init__(self, lab: Lab):
        self._lab = lab
        self.token = f'bench:{uuid.uuid4()}:admin'
        self._http = httpx.Client(
            timeout=_TIMEOUT_SECONDS,
            trust_env=False,
            headers={'X-Auth-Token': self.token},
            limits=httpx.Limits(max_keepalive_connections=0),
        )

    def _images(self, site: str) -> str:
        return f'{self._lab.sites[site]["endpoint"]}/v2/images'

    def call(self, method: str, path: str = '', **options: Any) -> Any:
        """Send a request for ``/v2/images`` and ``path`` at the origin; return
        the JSON response, if there is one.

        :raises httpx.HTTPError: the request failed
        """
        url = self._images(ORIGIN) + path
        response = self._http.request(method, url, **options)
        return response.raise_for_status().content and response.json()

    def create(self, disk_format: str = 'raw', **fields: str) -> str:
        """Create an image without data at the origin; return its ID."""
        fields.update(disk_format=disk_format, container_format='bare')
        return str(self.call('POST', json=fields)['id'])

    def upload(self, path: Path, store: str = 'geo') -> str:
        """Upload a file to the origin; return the image ID once the other site
        lists the image as active.
        """
        image = self.create(path.suffix[1:])
        headers = {
            'Content-Type': 'application/octet-stream',
            'X-Image-Meta-Store': store,
        }
        with open(path, 'rb') as file:
            self.call('PUT', f'/{image}/file', content=file, headers=headers)
        self.wait_until_active(image, READER)
        return image

    def wait_until_active(self, image: str, site: str) -> None:
        def is_active() -> bool:
            reply = self._http.get(f'{self._images(site)}/{image}')
            return reply.is_success and reply.json()['status'] == 'active'

        failure = f'{image} is not active at {site}'
        processes.wait_for(is_active, failure, _TIMEOUT_SECONDS, interval=0.2)

    def download(
        self,
        site: str,
        image: str,
        source: str = '',
        offset: int | None = None,
    ) -> float:
        """Download an image and discard the data; return the seconds taken.

        :param site: the site at which the client runs
        :param source: the site whose glance-api is asked; by default ``site``
        :param offset: download only 64 KiB from this offset on
        """
        command = [
            *('curl', '--silent', '--show-error', '--fail', '--noproxy', '*'),
            *(
                '--header',
                f'X-Auth-Token: {self.token}',
                '--output',
                os.devnull,
            ),
            *('--write-out', '%{http_code} %{time_total}'),
            f'{self._images(source or site)}/{image}/file',
        ]
        if offset is not None:
            command += '--range', f'{offset}-{offset + _RANGE_BYTES - 1}'
        output = processes.check(*self._lab.command(site, command))
        status, seconds = output.split()
        if status not in ('200', '206'):
            raise LabError(f'the download of {image} returned HTTP {status}')
        return float(seconds)

    def evict(self, image: str) -> None:
        """Remove an image's data from the reading site."""

        def succeeds(*words: str) -> bool:
            argv, env = self._lab.command(READER, ['glance-geo', *words])
            return not subprocess.run(
                argv, env=env, capture_output=True
            ).returncode

        # The origin first verifies its own replica, which can take a while.
        processes.wait_for(
            lambda: (
                succeeds('image', 'evict', image) and succeeds('store', 'gc')
            ),
            f'{image} cannot be evicted',
            _TIMEOUT_SECONDS,
        )

    def delete(self, image: str) -> None:
        self.call('DELETE', f'/{image}')


def _convert(source: Path, directory: Path, name: str) -> Path:
    """Return an image in a format, converting it unless that has been done."""
    target = directory / f'{source.stem}.{name}.{_FORMATS[name][0]}'
    if not target.exists():
        partial = target.with_suffix('.part')
        processes.check(
            ['qemu-img', 'convert', '-O', *_FORMATS[name], source, partial]
        )
        partial.rename(target)
    return target


class RemoteReads:
    """Measures downloads of an image and its update at the second site.

    Each method is one run on the current link, and returns its figures.
    """

    def __init__(self, lab: Lab, first: Path, updated: Path):
        self._lab, self._project = lab, Project(lab)
        self._files = first, updated
        self._image = self._project.upload(first)
        self._update = ''

    @functools.cached_property
    def _stock_image(self) -> str:
        return self._project.upload(self._files[0], 'file')

    def _read(
        self, image: str, path: Path, is_cold: bool
    ) -> tuple[float, float, float]:
        """Return seconds, the fraction of bytes, and the agents' CPU time."""
        cpu = processes.cpu_seconds(self._lab.directory, 'agent')
        with measuring.measured(self._lab) as run:
            seconds = self._project.download(READER, image)
        cpu = processes.cpu_seconds(self._lab.directory, 'agent') - cpu
        if is_cold:
            self._restart(ORIGIN)  # stops the encoder
        self._project.evict(image)
        return seconds, sum(run.bytes.values()) / path.stat().st_size, cpu

    def _restart(self, *sites: str) -> None:
        """Make agents forget their links and their encoded blocks."""
        for site in sites:
            self._lab.kill(site, 'agent')
            cache = self._lab.directory / site / 'chunks' / 'encoded'
            shutil.rmtree(cache, ignore_errors=True)
            self._lab.start(site, 'agent')
        time.sleep(_STARTUP_SECONDS)

    def download(self) -> tuple[float, float, float]:
        """Download the image, which the origin has not encoded.

        :returns: seconds, the bytes on the link as a fraction of the file,
            and the agents' CPU seconds
        """
        self._restart(*SITES)
        return self._read(self._image, self._files[0], True)

    def first(self) -> Figures:
        """Download the image, and then its copy in the file store."""
        seconds, fraction, cpu = self.download()
        stock = self._stock_image
        with measuring.measured(self._lab) as run:
            stock_seconds = self._project.download(READER, stock, ORIGIN)
        size = self._files[0].stat().st_size
        return {
            'seconds': seconds,
            'stock_seconds': stock_seconds,
            'first_bytes': fraction,
            'stock_bytes': sum(run.bytes.values()) / size,
            'cpu_per_gb': cpu / size * 1e9,
        }

    def range(self) -> Figures:
        """Read ranges of the image's second half while it is downloaded."""
        self._restart(*SITES)
        size, project = self._files[0].stat().st_size, self._project
        offsets = random.sample(range(size // 2, size - _RANGE_BYTES), _RANGES)
        with ThreadPoolExecutor(1) as pool:
            download = pool.submit(project.download, READER, self._image)
            time.sleep(_RANGES_AFTER_SECONDS)
            seconds = [
                project.download(READER, self._image, offset=offset)
                for offset in offsets
            ]
            self._lab.link(*SITES, [_shape(_UNSHAPED)])
            download.result()
        project.evict(self._image)
        return {'range_seconds': statistics.median(seconds)}

    def upload_update(self) -> float:
        """Give the reading site the image, and upload the update.

        :returns: the seconds that the origin then needs to encode the update
        """
        self._project.download(READER, self._image)
        self._restart(*SITES)
        self._update = self._project.upload(self._files[1])
        began = time.monotonic()
        log = self._lab.directory / ORIGIN / 'log' / 'agent.log'
        processes.wait_for(
            lambda: f'{self._update} was encoded' in log.read_text(),
            'the origin did not encode the update',
            _TIMEOUT_SECONDS,
        )
        return time.monotonic() - began

    def update(self, prefix: str = 'updated') -> Figures:
        """Download the update."""
        self._restart(READER)
        figures = self._read(self._update, self._files[1], False)
        names = f'{prefix}_seconds', f'{prefix}_bytes', f'{prefix}_cpu'
        return dict(zip(names, figures, strict=True))

    def download_again(self) -> float:
        """Return the seconds for the image that ``upload_update`` left at the
        reading site.
        """
        return self._project.download(READER, self._image)

    def cold(self) -> Figures:
        """Download the update, whose encoded blocks have been deleted."""
        self._restart(ORIGIN)
        return self.update('cold')

    def delete(self) -> None:
        """Delete the images, so that no restart encodes them again."""
        for image in filter(None, (self._image, self._update)):
            self._project.delete(image)


def _disk_bytes(directory: Path) -> int:
    files = (path for path in directory.rglob('*') if path.is_file())
    return sum(path.stat().st_size for path in files)


def _read_in_bursts(
    lab: Lab, project: Project, image: str, size: int
) -> tuple[float, float]:
    """Return the seconds and the CPU seconds per GB of simultaneous reads."""
    cpu_before = processes.cpu_seconds(lab.directory, 'glance-api')
    sites, images = [ORIGIN] * _BURST_READERS, [image] * _BURST_READERS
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
    directory = lab.directory / ORIGIN / _STORE_DIRECTORIES[store]
    bytes_before = _disk_bytes(directory)
    image = project.upload(path, store)
    bytes_with_image = _disk_bytes(directory)
    project.download(ORIGIN, image)  # fills the page cache
    cpu_before = processes.cpu_seconds(lab.directory, 'glance-api')
    seconds = [project.download(ORIGIN, image) for _ in range(_LOCAL_ROUNDS)]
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
    options: argparse.Namespace,
    progress: Callable[[str], None],
) -> dict[str, Any]:
    results: dict[str, Any] = {'sizes': {}, 'local': {}, 'remote': {}}
    for name, (first, updated) in files.items():
        results['sizes'][name] = size = first.stat().st_size
        reads, has_update = RemoteReads(lab, first, updated), False
        for part in ('first', 'range', 'update', 'cold'):
            if part not in options.parts:
                continue
            if part in ('update', 'cold') and not has_update:
                progress(f'{name}, encoding the update')
                lab.link(*SITES, [_shape(_UNSHAPED)])
                reads.upload_update()
                has_update = True
            for link in options.links:
                runs = []
                for _ in range(options.runs):
                    progress(f'{name}, {part}, {link}')
                    lab.link(*SITES, [_shape(link)])
                    runs.append(getattr(reads, part)())
                figures = {
                    key: statistics.median(run[key] for run in runs)
                    for key in runs[0]
                }
                by_format = results['remote'].setdefault(link, {})
                by_format.setdefault(name, {}).update(figures)
        reads.delete()
        if 'first' in options.parts:
            keys = lab.directory / ORIGIN / 'etc' / 'keys'
            minimal = minimal_loop.cpu_seconds(first, keys) / size * 1e9
            for by_format in results['remote'].values():
                by_format[name]['minimal_cpu_per_gb'] = minimal
    for name, (first, updated) in files.items():
        if 'local' in options.parts:
            progress(f'{name}, local')
            results['local'][name] = {
                store: dataclasses.asdict(
                    _read_locally(lab, first, updated, store)
                )
                for store in _STORE_DIRECTORIES
            }
    return results


def image_files(
    options: argparse.Namespace, work: Path
) -> dict[str, list[Path]]:
    """Return the image and its update in each format that the options select.

    :param work: a directory for temporary files
    :raises Unavailable: a program is missing, or the images cannot be built
    """
    if not shutil.which('qemu-img'):
        raise Unavailable('qemu-img is not installed (qemu-utils)')
    if not shutil.which('curl'):
        raise Unavailable('curl is not installed')
    if options.pair or options.quick:
        sources = options.pair or sample_images.generated(work, 16).values()
        directories = [Path(tempfile.mkdtemp(dir=work)) for _ in sources]
    else:
        directories = 2 * [options.images.resolve()]
        sources = storeinputs.make(directories[0], _DEBIAN)
    return {
        name: [
            _convert(source, directory, name)
            for source, directory in zip(sources, directories, strict=True)
        ]
        for name in options.formats
    }


def run(
    options: argparse.Namespace, progress: Callable[[str], None]
) -> dict[str, Any]:
    """Run the benchmark.

    :returns: ``sizes`` by format; ``local``, a ``LocalRead`` by format and
        store; and ``remote``, the median figures by link and format
    :raises Unavailable: a requirement is missing, or a measurement failed
    """
    with tempfile.TemporaryDirectory(prefix='geo-bench-') as directory:
        work = Path(directory)
        lab = Lab(work / 'lab')
        lab.timers = ''
        try:
            for link in options.links:
                Shape.parse(_shape(link))
            progress('converting the images')
            files = image_files(options, work)
            lab.up(
                SITES,
                wan='delay=0ms',
                stores=Stores(('geo', 'file')),
                extra=(
                    '[glance_geo]',
                    f'transfer_encoding = {options.encoding}',
                ),
            )
            try:
                lab.links.route_to(ORIGIN)
                return _measure(lab, files, options, progress)
            finally:
                lab.down()
        except LabError as error:
            raise Unavailable(str(error)) from error


def table(results: dict[str, Any]) -> str:
    """Return the results of ``run`` as text."""
    lines = [
        'Download at another site',
        '',
        f'{"link":14}{"format":12}'
        + ''.join(f'{heading:>9}' for heading in _COLUMNS.values()),
    ]
    for link, reads in results['remote'].items():
        for name, read in reads.items():
            cells = ''.join(
                f'{read[key]:9.3f}' if key in read else f'{"-":>9}'
                for key in _COLUMNS
            )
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
        type=lambda text: list(filter(None, text.split(','))),
        metavar='RATE,RATE',
        help='link speeds; shaped links have a delay of 5 ms each way, '
        'or the delay that follows, as in 100mbit@50ms (default: %(default)s)',
    )
    parser.add_argument(
        '--parts',
        nargs='+',
        choices=_PARTS,
        default=_PARTS,
        help='the measurements to make (default: all)',
    )
    parser.add_argument(
        '--runs',
        type=int,
        default=1,
        metavar='N',
        help='report the median of N remote downloads (default: %(default)s)',
    )
    parser.add_argument(
        '--encoding',
        choices=[mode.value for mode in EncodingMode],
        default=EncodingMode.AUTO.value,
        help='the transfer_encoding of both sites (default: %(default)s)',
    )
    add_image_arguments(parser)
    return parser


def add_image_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments that ``image_files`` reads."""
    parser.add_argument(
        '--formats',
        nargs='+',
        choices=list(_FORMATS),
        default=list(_FORMATS),
        help='the image formats to measure (default: all)',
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
