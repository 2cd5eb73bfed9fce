# SPDX-License-Identifier: Apache-2.0
"""What scenarios run on: some sites, and links between each two."""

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

from studylib.evaluation.matrix import ENGINES, Deployment
from studylib.users import User

EDGE, CORE = 'edge1', 'core'
"""Where requests are timed, and where a central database is."""
IMAGES = 50
"""That every cloud has before anything is measured."""
_PATIENCE = 300


def together(work, some):
    """Return what a function gives for each of some, all at once."""
    with ThreadPoolExecutor(len(some) or 1) as pool:
        return list(pool.map(work, some))


@dataclasses.dataclass(frozen=True)
class Settings:
    """What all clouds of a study have in common.

    :ivar rate: of each link, in Mbit/s
    :ivar cc: the congestion control of the sites' TCP
    :ivar addresses: engine -> URL, of servers that run elsewhere
    :ivar testbed: the description of one, for EnOSlib; None: this machine
    """

    rate: float = 100.0
    cc: str = 'cubic'
    addresses: dict[str, str] = dataclasses.field(default_factory=dict)
    testbed: Path | None = None

    def metadata(self, engine: str) -> str:
        return ENGINES[engine].metadata.format(self.addresses.get(engine))


class Cloud(abc.ABC):
    """Its calls raise ``LabError`` when the cloud itself fails.

    :ivar sites: as in a lab's ``sites.json``, once it is up
    """

    def __init__(
        self, folder: Path, deployment: Deployment, settings: Settings
    ):
        self.folder, self.settings = folder, settings
        self.names = [*(f'edge{n}' for n in range(1, deployment.sites)), CORE]
        self.is_stock = ENGINES[deployment.engine].is_stock
        self.sites: dict[str, dict] = {}
        self._options: dict = {
            'metadata': settings.metadata(deployment.engine),
            'stock': self.is_stock,
        }
        if deployment.has_keystone:
            # Keystone is at the site that is asked, so that the time is
            # Glance's. Limits would be most of it, and are off by default.
            self._options.update(
                keystone=keystone.CENTRAL,
                apis=[EDGE],
                extra=['use_keystone_limits = false'],
            )

    @abc.abstractmethod
    def up(self) -> None:
        """Start all sites; return when they answer."""

    @abc.abstractmethod
    def down(self) -> None:
        """End all that ``up`` began; may be repeated."""

    @abc.abstractmethod
    def shape(self, rtt: float = 0.0, loss: float = 0.0) -> None:
        """Give all links a round-trip time in ms, and a loss in per cent."""

    @abc.abstractmethod
    def isolate(self, site: str) -> None:
        """Let a site's links lose everything, in silence."""

    @abc.abstractmethod
    def heal(self) -> None:
        """End what ``isolate`` began."""

    @abc.abstractmethod
    def sent(self) -> dict[str, int]:
        """Return the bytes that each site has sent to others so far."""

    @abc.abstractmethod
    def processor_times(self) -> list[tuple[float, float]]:
        """Return (busy, all) ticks of each machine so far."""

    @contextlib.contextmanager
    def measured(
        self, rtt: float, loss: float, shares: list[float]
    ) -> Iterator[None]:
        """Have shaped links for a while.

        :param shares: gets how busy the busiest machine was meanwhile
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

    def user(self, site: str, patience: float = 120.0) -> User:
        return User(self.sites[site]['endpoint'], patience)

    def reader(self, site: str, patience: float) -> User:
        """Return who reads at a site what was uploaded at the core. A stock
        Glance has those bits there only, so its users ask there."""
        if not self.is_stock:
            return self.user(site, patience)
        host = urlsplit(self.sites[site]['endpoint']).hostname
        return User(f'http://{host}:{gateways.CENTRAL_API_PORT}', patience)

    def wait_until_shown(self, image: str, status: str | None) -> None:
        """Return when every site shows an image so; None: not at all."""

        def is_shown(site):
            with contextlib.suppress(httpx.HTTPError):
                shown = self.user(site).show(image) or {}
                return shown.get('status') == status

        self.wait_at_all(is_shown, f'image {image} is {status or "gone"}')

    def wait_at_all(self, holds: Callable[[str], bool], what: str) -> None:
        """Ask all sites at once until something holds at each."""
        end = time.monotonic() + _PATIENCE
        lacking = self.names
        while True:
            answers = zip(lacking, together(holds, lacking), strict=True)
            lacking = [site for site, answer in answers if not answer]
            if not lacking:
                return
            if time.monotonic() > end:
                raise processes.LabError(
                    f'not at {lacking[0]} within {_PATIENCE} s: {what}'
                )
            # Asking must leave the processors to what is waited for.
            time.sleep(0.02 * len(lacking))

    def populate(self) -> None:
        """Create the images that ``benchlib.apirequests`` asks for."""
        user, rng = self.user(CORE), random.Random(0)
        for number in range(IMAGES):
            image = population.image_id(number)
            if user.show(image):  # A server elsewhere outlives our clouds.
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
    """Network namespaces on this machine."""

    def __init__(self, folder, deployment, settings):
        super().__init__(folder, deployment, settings)
        self.lab = Lab(folder)
        self.lab.workers = 1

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
