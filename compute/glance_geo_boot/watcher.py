# SPDX-License-Identifier: Apache-2.0
"""The service: offers images to Nova, and supervises the lazy bases.

Its loop never waits for the network or for a FUSE mount.
"""

import contextlib
import dataclasses
import logging
import os
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from glance_geo_boot import eligibility, mounts
from glance_geo_boot.errors import BootError
from glance_geo_boot.glance import Glance, Image
from glance_geo_boot.lazy_base import FILE_NAME, LazyBase
from glance_geo_boot.metrics import Metrics
from glance_geo_boot.settings import Settings
from glance_geo_boot.supervisor import Supervisor
from glance_geo_boot.trigger import Triggers
from glance_geo_boot.watchdog import Watchdog

LOG = logging.getLogger(__name__)

# The interval of supervision, and of polling while no setup is running.
_IDLE_SECONDS = 1.0
# The polling interval during a setup, for which a boot is waiting.
_BUSY_SECONDS = 0.02
_PAUSE_SECONDS = 300
"""For how long an image is not offered after a failed setup."""


@dataclasses.dataclass
class _Setup:
    """A lazy base that Nova is waiting for.

    :ivar image: the image if it is still eligible; None if the site has it
    :ivar deadline: monotonic time at which Nova downloads as usual
    :ivar started: the roles of the processes that were started
    """

    image: Future[Image | None]
    deadline: float
    started: list[str] = dataclasses.field(default_factory=list)


class Watcher:
    """Runs the service of one compute host."""

    def __init__(
        self,
        settings: Settings,
        glance: Glance,
        triggers: Triggers,
        watchdog: Watchdog,
        supervisor: Supervisor,
        metrics: Metrics,
    ):
        self._settings, self._glance = settings, glance
        self._triggers, self._watchdog = triggers, watchdog
        self._supervisor, self._metrics = supervisor, metrics
        self._pool = ThreadPoolExecutor(4)
        self._listing: Future[set[str]] | None = None
        self._listed_at = self._supervised_at = -float('inf')
        self._offered: set[str] = set()
        self._paused_until: dict[str, float] = {}
        self._setups: dict[str, _Setup] = {}
        self._warnings: dict[str, str] = {}

    def restore(self) -> None:
        """Mount the front behind every link, as after a reboot of the host.

        Removes the links whose lazy base is lost. Does not need Glance.
        """
        deadline = time.monotonic() + self._settings.setup_timeout
        for link in filter(os.path.islink, self._settings.base_dir.iterdir()):
            target = link.readlink()
            is_ours = target.match(f'*-*-*-*-*/front/{FILE_NAME}')
            if is_ours and not (target.parents[1] / 'checked').exists():
                link.unlink()
        self._supervise()
        for lazy in LazyBase.all(self._settings):
            while (
                lazy.is_linked
                and lazy.is_running('front')
                and not mounts.is_mounted(lazy.front.parent)
                and time.monotonic() < deadline
            ):
                time.sleep(_BUSY_SECONDS)

    def step(self) -> None:
        """Run the loop once; it takes at most about a second."""
        self._watchdog.reset(self._settings.setup_timeout // 2)
        self._refresh()
        for image_id in list(self._setups):
            self._continue_setup(LazyBase(self._settings, image_id))
        self._arm()
        if time.monotonic() >= self._supervised_at + _IDLE_SECONDS:
            self._supervise()
        seconds = _BUSY_SECONDS if self._setups else _IDLE_SECONDS
        for image_id in self._triggers.wait(seconds) - self._setups.keys():
            self._setups[image_id] = _Setup(
                self._pool.submit(self._eligible_image, image_id),
                time.monotonic() + self._settings.setup_timeout,
            )

    @contextlib.contextmanager
    def _tolerating(self, failure: str) -> Iterator[None]:
        """Log an error instead of raising it, and only once in a row."""
        try:
            yield
            self._warnings.pop(failure, None)
        except Exception as error:  # No image may stop the service.
            if self._warnings.get(failure) != str(error):
                LOG.warning('%s: %s', failure, error)
            self._warnings[failure] = str(error)

    def _supervise(self) -> None:
        self._supervised_at = time.monotonic()
        self._supervisor.reap()
        for lazy in LazyBase.all(self._settings):
            if lazy.image_id not in self._setups:
                with self._tolerating(f'Lazy base of image {lazy.image_id}'):
                    self._supervisor.supervise(lazy)
        with self._tolerating('Cannot write metrics_file'):
            self._metrics.offered.set(len(self._triggers.armed))
            self._metrics.write()

    # -- offering images --------------------------------------------------
    def _refresh(self) -> None:
        now = time.monotonic()
        if self._listing and self._listing.done():
            # Without a list, boots must not wait for a Glance that hangs.
            self._offered = set()
            with self._tolerating('No image is offered on this host'):
                self._offered = self._listing.result()
            self._listing, self._listed_at = None, now
        is_due = now > self._listed_at + self._settings.refresh_interval
        if is_due and not self._listing:
            self._listing = self._pool.submit(self._list_eligible)

    def _list_eligible(self) -> set[str]:
        if problem := eligibility.host_problem(self._settings):
            raise BootError(problem)
        return {
            Image.of(image).id
            for image in self._glance.marked_images()
            if not eligibility.image_problem(image)
        }

    def _arm(self) -> None:
        """Hold exactly the locks of the offered images that have no base."""
        wanted = {*self._setups}
        for image_id in self._offered:
            lazy = LazyBase(self._settings, image_id)
            exists = os.path.lexists(lazy.base) or lazy.directory.exists()
            is_paused = time.monotonic() < self._paused_until.get(image_id, 0)
            if not (exists or is_paused or lazy.banned.exists()):
                wanted.add(image_id)
        for image_id in self._triggers.armed - wanted:
            self._triggers.release(image_id)
        for image_id in wanted - self._triggers.armed:
            with self._tolerating(f'Cannot offer image {image_id}'):
                self._triggers.arm(image_id)

    # -- setting up a lazy base -------------------------------------------
    def _eligible_image(self, image_id: str) -> Image | None:
        image = self._glance.show(image_id)
        if problem := eligibility.image_problem(image):
            raise BootError(problem)
        if self._glance.site_has(image_id):
            return None
        # The cache, the download and the base each need about this size.
        free = shutil.disk_usage(self._settings.state_dir).free
        if free < 3 * image['size']:
            raise BootError('instances_path has too little free space')
        return Image.of(image)

    def _continue_setup(self, lazy: LazyBase) -> None:
        image_id = lazy.image_id
        try:
            if not (result := self._advance(lazy, self._setups[image_id])):
                return
        except Exception as error:  # Whatever failed, Nova must continue.
            LOG.warning('Nova downloads image %s: %s', image_id, error)
            self._paused_until[image_id] = time.monotonic() + _PAUSE_SECONDS
            result = 'failed'
        self._metrics.setups.labels(result).inc()
        self._setups.pop(image_id).image.cancel()
        if image_id in self._triggers.armed:
            self._triggers.release(image_id)

    def _advance(self, lazy: LazyBase, setup: _Setup) -> str | None:
        """Take the next step of a setup; return its result once it has one."""
        if time.monotonic() > setup.deadline:
            raise BootError('the lazy base was not ready within setup_timeout')
        if lazy.image_id not in self._triggers.armed:
            raise BootError("Nova's lock file was removed")
        if not setup.image.done():
            return None
        if (image := setup.image.result()) is None or lazy.is_complete:
            LOG.info('Image %s is already at this site', lazy.image_id)
            return 'local'
        if not setup.started:
            lazy.create(image)
            self._supervisor.start_loader(lazy)
            setup.started.append('loader')
        if 'front' not in setup.started and lazy.checked.exists():
            self._supervisor.start_front(lazy)
            setup.started.append('front')
        for role in setup.started:
            if not lazy.is_running(role):
                raise BootError(f'the {role} has failed')
        if not mounts.is_mounted(lazy.front.parent):
            return None
        lazy.link()
        LOG.info('Image %s boots lazily', lazy.image_id)
        return 'lazy'
