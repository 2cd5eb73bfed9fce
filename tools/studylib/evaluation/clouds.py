# SPDX-License-Identifier: Apache-2.0
"""The clouds that scenarios run on: sites with a link between each pair."""

import abc
import contextlib
import dataclasses
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import httpx
from benchlib import population
from geolab import gateways, keystone, measuring, processes
from geolab.lab import Lab
from geolab.shaping import Shape

from studylib.evaluation.matrix import BACKENDS, Deployment
from studylib.users import User

# The site where requests are timed.
EDGE = 'edge1'
# The site of a central database.
CORE = 'core'
IMAGES = 50
"""Number of images that every cloud has before the measurements."""
_TIMEOUT_SECONDS = 300


def map_concurrently(work, some):
    """Call ``work`` on all items concurrently; return the results in order."""
    with ThreadPoolExecutor(len(some) or 1) as pool:
        return list(pool.map(work, some))


@dataclasses.dataclass(frozen=True)
class Settings:
    """Settings shared by all clouds of a study.

    :ivar rate: bandwidth of each link, in Mbit/s
    :ivar cc: TCP congestion control of the sites
    :ivar addresses: backend -> URL, for external servers
    :ivar testbed: EnOSlib testbed description, or None for this machine
    """

    rate: float = 100.0
    cc: str = 'cubic'
    addresses: dict[str, str] = dataclasses.field(default_factory=dict)
    testbed: Path | None = None

    def metadata(self, backend: str) -> str:
        return BACKENDS[backend].metadata.format(self.addresses.get(backend))


class Cloud(abc.ABC):
    """A cloud under test. Methods raise ``LabError`` if the cloud fails.

    :ivar sites: as in a lab's ``sites.json``, once the cloud is up
    """

    def __init__(
        self, directory: Path, deployment: Deployment, settings: Settings
    ):
        self.directory, self.settings = directory, settings
        self.names = [*(f'edge{n}' for n in range(1, deployment.sites)), CORE]
        self.is_stock = BACKENDS[deployment.backend].is_stock
        self.sites: dict[str, dict] = {}
        self._options: dict = {
            'metadata': settings.metadata(deployment.backend),
            'stock': self.is_stock,
        }
        if deployment.has_keystone:
            # Keystone runs at the measured site, so that the latency is
            # Glance's own. Keystone limits would dominate it, and are off by
            # default.
            self._options.update(
                keystone=keystone.CENTRAL,
                apis=[EDGE],
                extra=['use_keystone_limits = false'],
            )

    @abc.abstractmethod
    def up(self) -> None:
        """Start all sites, and wait until they respond."""

    @abc.abstractmethod
    def down(self) -> None:
        """Stop everything that ``up`` started. Safe to call again."""

    @abc.abstractmethod
    def shape(self, rtt: float = 0.0, loss: float = 0.0) -> None:
        """Give all links a round-trip time in ms, and a loss in per cent."""

    @abc.abstractmethod
    def isolate(self, site: str) -> None:
        """Silently drop all packets on a site's links."""

    @abc.abstractmethod
    def heal(self) -> None:
        """Undo ``isolate``."""

    @abc.abstractmethod
    def sent(self) -> dict[str, int]:
        """Return the bytes that each site has sent to others so far."""

    @abc.abstractmethod
    def processor_times(self) -> list[tuple[float, float]]:
        """Return the cumulative (busy, total) CPU ticks of each machine."""

    @contextlib.contextmanager
    def measured(
        self, rtt: float, loss: float, shares: list[float]
    ) -> Iterator[None]:
        """Shape the links for the duration of the block.

        :param shares: the CPU usage (0 to 1) of the busiest machine is
            appended
        """
        self.shape(rtt, loss)
        before = self.processor_times()
        yield
        pairs = zip(before, self.processor_times(), strict=True)
        shares.append(
            max(
                (now[0] - then[0]) / max(1, now[1] - then[1])
                for then, now in pairs
            )
        )
        self.shape()

    def user(self, site: str, timeout: float = 120.0) -> User:
        return User(self.sites[site]['endpoint'], timeout)

    def reader(self, site: str, timeout: float) -> User:
        """Return a user at ``site`` who reads images uploaded at the core.

        Stock Glance stores the data only at the core, so its users connect
        there.
        """
        if not self.is_stock:
            return self.user(site, timeout)
        host = urlsplit(self.sites[site]['endpoint']).hostname
        return User(f'http://{host}:{gateways.CENTRAL_API_PORT}', timeout)

    def wait_until_shown(self, image: str, status: str | None) -> None:
        """Wait until every site shows an image in a status (None: absent)."""

        def is_shown(site):
            with contextlib.suppress(httpx.HTTPError):
                shown = self.user(site).show(image) or {}
                return shown.get('status') == status

        self.wait_at_all(is_shown, f'image {image} is {status or "gone"}')

    def wait_at_all(self, holds: Callable[[str], bool], what: str) -> None:
        """Poll all sites concurrently until a condition holds at each."""
        end = time.monotonic() + _TIMEOUT_SECONDS
        pending = self.names
        while True:
            answers = zip(
                pending, map_concurrently(holds, pending), strict=True
            )
            pending = [site for site, answer in answers if not answer]
            if not pending:
                return
            if time.monotonic() > end:
                raise processes.LabError(
                    f'not at {pending[0]} within {_TIMEOUT_SECONDS} s: {what}'
                )
            # Polling must leave CPU time for the sites.
            time.sleep(0.02 * len(pending))

    def populate(self) -> None:
        """Create the images that ``benchlib.apirequests`` asks for."""
        user, rng = self.user(CORE), random.Random(0)
        for number in range(IMAGES):
            image = population.image_id(number)
            # An external server keeps the images of earlier clouds.
            if user.show(image):
                continue
            user.create(
                rng.randbytes(1000 + number),
                id=image,
                name=f'image-{number}',
                owner=rng.choice(population.PROJECTS),
                visibility=rng.choice(('public', 'private', 'shared')),
                os_distro=rng.choice(population.DISTROS),
                tags=[f'tag-{rng.randrange(200)}'],
            )
        self.wait_until_shown(image, 'active')


class LabCloud(Cloud):
    """A cloud of network namespaces on this machine."""

    def __init__(self, directory, deployment, settings):
        super().__init__(directory, deployment, settings)
        self.lab = Lab(directory)
        self.lab.workers, self.lab.timers = 1, ''

    def up(self):
        self.lab.up(self.names, wan=f'cc={self.settings.cc}', **self._options)
        self.sites = self.lab.sites

    def down(self):
        self.lab.down()

    def shape(self, rtt=0.0, loss=0.0):
        rate = self.settings.rate * 125e3 if rtt else 0.0
        self.lab.links.shape_all(Shape(delay=rtt / 2, loss=loss, rate=rate))

    def isolate(self, site):
        self.lab.isolate(site)

    def heal(self):
        self.lab.heal()

    def sent(self):
        return self.lab.links.sent()

    def processor_times(self):
        return [measuring.processor_times()]
