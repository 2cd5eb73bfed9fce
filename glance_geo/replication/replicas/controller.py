# SPDX-License-Identifier: Apache-2.0
"""The replica controller, which keeps local image data in its desired state.

An event only queues an image ID. The controller then observes the image's
record, its placement and the local data, asks ``core.replicas.plan`` for the
actions, and applies them through a ``ReplicaBackend``. Each backend has a
controller of its own, so that a slow store does not delay the others.

The controller keeps no state for an image that has converged. Client reads do
not pass through it.
"""

from collections.abc import Callable, Collection
from typing import Protocol, assert_never

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_stored_image
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Unreadable
from glance_geo.core.replicas import plan
from glance_geo.core.replicas.fetch_order import Obstacle, ThrottledLinks
from glance_geo.core.replicas.plan import (
    LocalReplica,
    ObservedImage,
    StartFetch,
)
from glance_geo.replication.replicas.fetch_queue import FetchQueue
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.runtime.workqueue import WorkQueue


class ReplicaBackend(Protocol):
    """A store in which a node keeps replicas.

    All methods are idempotent. ``release`` and ``report`` are never called
    concurrently for one image, but the other methods also run on the thread
    of the image's fetch. After an exception, the controller retries with
    backoff.

    A backend that inherits from this class needs to define only the first
    three methods.
    """

    def observe(self, image_info: ImageInfo) -> LocalReplica:
        """Return the data of an image that this store lacks."""

    def release(self, image_info: ImageInfo) -> None:
        """Release the data that the image's record no longer lists."""

    def fetch(
        self,
        image_info: ImageInfo,
        request: StartFetch,
        is_cancelled: Callable[[], bool],
    ) -> Obstacle | None:
        """Fetch missing data, and block until it is stored.

        :param is_cancelled: poll this, and return early once it is True
        :returns: the reason why the fetch must be retried later, or None
        :raises Exception: the fetch is shown as failed, or as "does not fit"
            after ``StoreFull``
        """

    def report(self, image_info: ImageInfo, is_batched: bool) -> None:
        """Publish the replica report of an image, if it has changed.

        :param is_batched: the report may be delayed by a few seconds
        """
        return None

    def prepare(
        self, image_info: ImageInfo, request: StartFetch
    ) -> Obstacle | Collection[str]:
        """Check, without using the network, that a fetch can begin.

        :returns: the reason why it cannot, or else the sites over whose links
            the data would arrive, which is empty if they are unknown
        """
        return ()

    def forget(self, image: str) -> None:
        """Discard the state of a fetch that is finished or cancelled."""
        return None

    def throttled_links(self) -> ThrottledLinks:
        """Return the links whose bandwidth limit a pull uses up."""
        return {}


class ReplicaController:
    """Reconciles the replicas in one backend with the records. Thread-safe.

    :param name: names the controller's tasks in the status and in the log
    :param backoff: the delay between the attempts of a failing operation
    :param max_fetches: maximum number of concurrent fetches, or None for the
        limits in ``core.replicas.fetch_order``
    :ivar queue: the images to reconcile
    :ivar fetches: the unfinished fetches and their states
    """

    def __init__(
        self,
        runtime: Runtime,
        name: str,
        site: str,
        records: RecordReader,
        backend: ReplicaBackend,
        backoff: Backoff,
        max_fetches: int | None = None,
    ):
        self._site = site
        self._records = records
        self._backend = backend
        self.queue = WorkQueue[str](runtime, name, self._reconcile, backoff)
        self.fetches = FetchQueue(
            runtime, f'{name}-fetch', self, backoff, max_fetches
        )

    @property
    def tasks(self) -> list[PeriodicTask]:
        """The controller's background tasks."""
        return [*self.queue.tasks, self.fetches.task]

    def start(self) -> None:
        """Start to reconcile the queued images and to run their fetches."""
        for task in self.tasks:
            task.start()

    def stop(self) -> None:
        """Stop, abort the running fetches, and wait for them."""
        self.fetches.stop()
        self.queue.stop()

    # -- events -----------------------------------------------------------
    def enqueue(self, image: str) -> None:
        """Reconcile an image soon. A failed fetch keeps its backoff."""
        self.queue.add(image)

    def reconcile_now(self, image_info: ImageInfo) -> None:
        """Reconcile an image whose record has changed, in the calling thread.

        Unlike ``enqueue``, this needs no memory and no further read per image
        when all records are replayed at startup. The record may have changed
        again, so the caller must also pass each later version.
        """
        self.queue.process_now(
            image_info.image, lambda image: self._reconcile(image, image_info)
        )

    def retry_now(self) -> None:
        """Retry everything that failed, as when a site becomes reachable."""
        self.queue.retry_failed()
        self.fetches.retry()

    # -- the reconcile loop -----------------------------------------------
    def _reconcile(
        self, image: str, image_info: ImageInfo | None = None
    ) -> float | None:
        try:
            observed = self._observe(image, image_info)
        except errors.UNREADABLE_RECORD:
            return None  # already logged; a repair changes the record
        replica_plan = plan.plan_replica(observed)
        failure = None
        for action in replica_plan.actions:
            try:
                self._apply(image, action)
            except errors.BackendUnavailable as error:
                failure = error  # An unavailable report must not stop a fetch.
        if failure is not None:
            raise failure
        return replica_plan.requeue

    def _read_image(self, image: str) -> ImageInfo | None:
        # Unlike ``get``, this also returns deletion markers.
        record = next(self._records.states([f'image/{image}']), None)
        if isinstance(record, Unreadable):
            raise errors.RecordCorrupt(record.reason)
        return (
            None
            if record is None
            else read_stored_image(self._records, record)
        )

    def _observe(
        self, image: str, image_info: ImageInfo | None = None
    ) -> ObservedImage:
        """Read the state on which an image's plan depends.

        :param image_info: the image's record, if it was already read
        :raises RecordCorrupt: the image's record is unreadable
        """
        has_fetch = image in self.fetches
        image_info = image_info or self._read_image(image)
        if image_info is None:
            return ObservedImage(None, has_fetch=has_fetch)
        local = self._backend.observe(image_info)
        if not local.missing:
            return ObservedImage(image_info, local, has_fetch=has_fetch)
        placement = decisions.Placement(self._records, image_info)
        try:
            decision = placement.at(self._site)
        except errors.BackendUnavailable:
            # An outdated or absent record may start a fetch, but not end one.
            placement = decisions.Placement(
                self._records, image_info, is_advisory=True
            )
            decision = placement.at(self._site)
            observed = ObservedImage(image_info, local, decision)
            if plan.desired_fetch(observed) is None:
                raise
        try:
            prefetch = placement.requests.get(self._site)
        except errors.BackendUnavailable:
            prefetch = None  # The decision did not depend on a request.
        return ObservedImage(
            image_info,
            local,
            decision,
            None if prefetch is None else prefetch.by,
            has_fetch,
            self.fetches.is_running(image),
        )

    def _apply(self, image: str, action: plan.Action) -> None:
        match action:
            case plan.CancelFetch():
                self.fetches.cancel(image)
                self._backend.forget(image)
            case plan.Release():
                self._backend.release(action.image_info)
            case plan.Report():
                self._backend.report(action.image_info, action.is_batched)
            case plan.StartFetch():
                self.fetches.submit(image, action)
            case _:
                assert_never(action)

    # -- calls from the fetch queue ---------------------------------------
    def run_fetch(self, image: str, request: StartFetch) -> Obstacle | None:
        """Make one attempt to fetch an image, if that is still desired."""
        observed = self._observe(image)
        desired = plan.desired_fetch(observed)
        if not (
            observed.image_info
            and desired
            and desired.has_same_transfer(request)
        ):
            return None
        try:
            prepared = self._backend.prepare(observed.image_info, request)
            if isinstance(prepared, Obstacle):
                return prepared
            if not self.fetches.claim_links(image, prepared):
                return None
            self.enqueue(image)  # to report the new state
            return self._backend.fetch(
                observed.image_info,
                request,
                lambda: self.fetches.is_cancelled(image),
            )
        finally:
            if image not in self.fetches:
                # The attempt may have added state after it was cancelled.
                self._backend.forget(image)

    def throttled_links(self) -> ThrottledLinks:
        """Return the links whose bandwidth limit a pull uses up."""
        return self._backend.throttled_links()
