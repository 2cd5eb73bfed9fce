# SPDX-License-Identifier: Apache-2.0
"""Baseline tools that download an image from another site."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from geolab import ipfs as kubo
from geolab import processes
from geolab.layout import GEO, Stores
from geolab.processes import LabError

from glance_geo.store.ipfs.node import IPFSNode

_WEB_PORT, _RSYNC_PORT = 8080, 8730
# One GET of the whole image into a file, like Glance's web-download.
_DOWNLOAD = """
import shutil, sys, urllib.request
with urllib.request.urlopen(sys.argv[1]) as answer:
    with open(sys.argv[2], 'wb') as file:
        shutil.copyfileobj(answer, file, 1 << 16)
"""
_RSYNC = """\
use chroot = no
pid file = {directory}/run/rsyncd.pid
[images]
path = {images}
uid = 0
gid = 0
"""


class Command:
    """A long-running command that can be aborted.

    :param log: file for the command's standard error
    """

    def __init__(
        self, argv: list[str], environment: dict[str, str], log: Path
    ):
        self._argv, self._environment = argv, environment
        self._log = log

    def begin(self) -> None:
        with open(self._log, 'w') as errors:
            self._process = subprocess.Popen(
                self._argv,
                env=self._environment,
                stdout=subprocess.DEVNULL,
                stderr=errors,
            )

    def ended(self, seconds: float) -> bool:
        """Wait up to ``seconds``; return whether the command has exited.

        :raises LabError: the command failed
        """
        try:
            status = self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        if status:
            last_line = self._log.read_text().strip().splitlines()[-1:]
            raise LabError(f'{self._log.stem}: status {status}, {last_line}')
        return True

    def leave(self) -> None:
        self._process.kill()
        self._process.wait()


class TransferBaseline:
    """A baseline tool that downloads images from a site of a lab.

    :param images: directory of the images
    :ivar stores: the stores that the lab needs for this tool
    :ivar target: the output file; a tool may reuse its previous content
    """

    name = ''
    stores = GEO

    def __init__(self, lab: Any, origin: str, images: Path):
        self.lab, self.origin, self.images = lab, origin, images
        self.target = lab.directory / 'got.raw'
        self.target.unlink(missing_ok=True)
        links = lab.links
        (link,) = lab.state['links']['links']
        self.address = links.address(link, origin)
        self.start()

    @classmethod
    def installed(cls) -> bool:
        return True

    def start(self) -> None:
        """Start serving the images."""

    def serve(self, port: int, *command: str) -> None:
        """Start a server at the origin; it stops with the lab."""
        role = f'{self.origin}/{self.name}'
        log = self.lab.directory / 'run' / f'{self.name} server.log'
        if role not in processes.running(self.lab.directory).values():
            processes.start(
                self.lab.directory,
                role,
                list(command),
                log,
                netns=self.lab.links.netns(self.origin),
            )
        host = urlsplit(self.lab.sites[self.origin]['endpoint']).hostname

        def listens() -> bool:
            try:
                socket.create_connection((host, port), 1).close()
                return True
            except OSError:
                return False

        processes.wait_for(listens, f'{self.name} did not start', log=log)

    def command(self, path: Path) -> list[str]:
        """Return the command that downloads an image."""
        raise NotImplementedError


class WebDownload(TransferBaseline):
    name = 'web-download'

    def start(self) -> None:
        self.serve(
            _WEB_PORT,
            *(sys.executable, '-m', 'http.server', str(_WEB_PORT)),
            *('--directory', str(self.images)),
        )

    def command(self, path: Path) -> list[str]:
        url = f'http://{self.address}:{_WEB_PORT}/{path.name}'
        return [sys.executable, '-c', _DOWNLOAD, url, str(self.target)]


class Rsync(TransferBaseline):
    """Uses the previously downloaded image as its delta base."""

    name = 'rsync -z'

    @classmethod
    def installed(cls) -> bool:
        return shutil.which('rsync') is not None

    def start(self) -> None:
        conf = self.lab.directory / 'run' / 'rsyncd.conf'
        conf.write_text(
            _RSYNC.format(directory=self.lab.directory, images=self.images)
        )
        self.serve(
            _RSYNC_PORT,
            *('rsync', '--daemon', '--no-detach', f'--config={conf}'),
            f'--port={_RSYNC_PORT}',
        )

    def command(self, path: Path) -> list[str]:
        url = f'rsync://{self.address}:{_RSYNC_PORT}/images/{path.name}'
        return ['rsync', '-z', url, str(self.target)]


class Kubo(TransferBaseline):
    """Downloads through the IPFS node of each site."""

    name = 'Kubo'
    stores = Stores(('swarm',))

    @classmethod
    def installed(cls) -> bool:
        return kubo.binary() is not None

    def _secret(self, site: str) -> str:
        path = self.lab.directory / site / 'etc' / 'keys' / 'ipfs.auth'
        return str(path.read_text().strip())

    def command(self, path: Path) -> list[str]:
        node = IPFSNode(
            f'{self.lab.sites[self.origin]["ipfs_api"]}/http',
            self._secret(self.origin),
            timeout=60.0,
        )
        with open(path, 'rb') as file:
            cid = node.add(iter(lambda: file.read(1 << 20), b''), path.name)
        (reader,) = set(self.lab.sites) - {self.origin}
        return [
            *(kubo.needed(), '--api', self.lab.sites[reader]['ipfs_api']),
            *('--api-auth', self._secret(reader), 'cat', '--progress=false'),
            str(cid),
        ]


RIVALS: tuple[type[TransferBaseline], ...] = (WebDownload, Rsync, Kubo)
