# SPDX-License-Identifier: Apache-2.0
"""Waits until a write has been replicated to the sites in its scope."""

import functools
import shlex
import time
from collections.abc import Callable, Sequence

from glance_geo_client import api, cells, errors, terminal
from glance_geo_client.scope import merge
from glance_geo_client.scope.sites import Sites, run_parallel

# Seconds before the sites are polled again. The delay doubles each time.
_MIN_BACKOFF = 0.1
# The longest delay in seconds, so that the wait ends soon after replication.
_MAX_BACKOFF = 1.0
_WITH_DATA = ('active', 'deactivated')


def _progress(replica: api.Document) -> str:
    parts = [f'data {replica["state"]}', f'{int(replica["percent"] or 0)}%']
    if replica['bytes_per_s']:
        parts.append(cells.rate(replica['bytes_per_s']))
    if replica['seconds_left']:
        parts.append(f'{cells.duration(replica["seconds_left"])} left')
    if replica['placement'] == 'excluded':
        parts.append('the placement policy excludes this site')
    return ', '.join(filter(None, [*parts, replica['error']]))


class Barrier:
    """Waits until a command's writes have been replicated to other sites.

    It polls the sites that the user selected with ``--os-scope``.

    :param sites: the selected sites; those that cannot be polled are added to
        ``sites.failed``
    :param writer: name of the site that accepted the writes
    :param seconds: total timeout
    :ivar pending: maps each site that timed out to a description of the
        changes that it lacks
    """

    def __init__(self, sites: Sites, writer: str, seconds: float):
        self._sites, self._writer = sites, writer
        self._origin = sites[writer].quick
        self._changes = sites[writer].changes
        self._targets = sites.chosen
        self._deadline = time.monotonic() + seconds
        self._waits_for_all = False
        self._bytes: dict[str, tuple[int, int]] = {}
        self.pending: dict[str, str] = {}

    @property
    def has_failed_target(self) -> bool:
        """Whether any of the sites that must receive the write could not be
        polled.
        """
        return any(name in self._sites.failed for name in self._targets)

    def advice(self) -> str:
        """Return a hint on how the user can follow the pending replication.

        The hint is a sentence with an ``openstack`` command to run. It is
        empty if no image was created or updated.
        """
        for image, is_deleted in self._changes.images.items():
            scope, rest = ' & '.join(self._targets), f'show {image}'
            if self._waits_for_all:
                scope, rest = self._writer, f'replica list {image} --watch'
            if not is_deleted:
                return (
                    f' Follow it with: openstack --os-scope '
                    f'{shlex.quote(scope)} image {rest}'
                )
        return ''

    def wait_for_metadata(self) -> None:
        """Wait until the selected sites have the command's metadata changes.

        Returns at the timeout at the latest. Sites that timed out are then
        listed in ``pending``. Sites that do not respond are recorded as
        failed.
        """
        others = [name for name in self._targets if name != self._writer]
        if not others:
            return
        with terminal.elapsed('Waiting for the change to be replicated'):
            try:
                versions = self._versions()
            except errors.ClientError as error:
                self._sites.failed[self._writer] = error
                return
            self._poll(
                others, functools.partial(self._check_metadata, versions)
            )

    def wait_for_all(self, everywhere: bool) -> None:
        """Wait until the command's writes are fully replicated, or time out.

        Waits for the image imports that the command started, then for the
        metadata and the image data to reach the selected sites. Unavailable
        sites are retried.

        :param everywhere: wait for the data at every selected site, not only
            at those that the placement policy currently requires
        :raises ClientError: an image import failed
        """
        self._waits_for_all = True
        for name in self._targets:
            self._sites.failed.pop(name, None)
        for image in self._changes.imports:
            self._wait_for_import(image)
        self.wait_for_metadata()
        for image, is_deleted in self._changes.images.items():
            if not is_deleted:
                self._wait_for_data(image, everywhere)

    def _poll(
        self,
        names: Sequence[str],
        check: Callable[[str], str | None],
        show: Callable[[], None] = lambda: None,
    ) -> None:
        """Poll each site, at least once, until it is up to date or time runs
        out.

        :param check: returns what a site still lacks, or None
        """
        failed, backoff = self._sites.failed, _MIN_BACKOFF
        names = [n for n in names if n not in failed and n not in self.pending]
        while names:
            results = run_parallel(check, names)
            show()
            timed_out = time.monotonic() >= self._deadline
            names = []
            for name, result in results.items():
                can_retry = isinstance(result, str) or (
                    self._waits_for_all
                    and isinstance(result, errors.Unavailable)
                )
                if can_retry and not timed_out:
                    names.append(name)
                elif isinstance(result, Exception):
                    failed[name] = result
                elif result:
                    self.pending[name] = result
            time.sleep(backoff if names else 0)
            backoff = min(backoff * 2, _MAX_BACKOFF)

    def _versions(self) -> dict[str, api.Document]:
        """Return the body of the arrival check request for each written
        image.
        """
        versions: dict[str, api.Document] = {}
        for image, is_deleted in self._changes.images.items():
            if is_deleted:
                versions[image] = {'deleted': True}
            else:
                response = self._origin.get(f'/geo/images/{image}/version')
                versions[image] = {'version': response['version']}
        return versions

    def _check_metadata(
        self, versions: dict[str, api.Document], name: str
    ) -> str | None:
        target = self._sites[name].quick
        for image, version in versions.items():
            path = f'/geo/images/{image}/arrival'
            if not target.call('POST', path, json=version)['arrived']:
                return (
                    f'the change to image {image} has not been replicated yet'
                )
        for namespace in self._changes.namespaces:
            # Namespaces have no versions, so their contents are compared. The
            # origin is read every time, because a later write would otherwise
            # prevent a match.
            path = f'/metadefs/namespaces/{api.quote_segment(namespace)}'
            at_origin, at_target = self._origin.find(path), target.find(path)
            if merge.comparison_key(at_origin) != merge.comparison_key(
                at_target
            ):
                return (
                    f'the change to namespace {namespace} has not been '
                    'replicated yet'
                )
        return None

    def _wait_for_import(self, image: str) -> None:
        has_failed = False

        def check(_: str) -> str | None:
            nonlocal has_failed
            document = self._origin.get(f'/images/{image}')
            if document.get('os_glance_import_task'):
                return (
                    f'the import is in progress (status {document["status"]})'
                )
            has_failed = document['status'] not in _WITH_DATA
            return None

        with terminal.elapsed(f'Importing at {self._writer}'):
            self._poll([self._writer], check)
        if has_failed:
            raise errors.ClientError(
                f'{self._writer}: the import of image {image} has failed: '
                'check that the site can read the source, and import again'
            )

    def _wait_for_data(self, image: str, everywhere: bool) -> None:
        self._bytes.clear()
        with terminal.bar('Copying', None) as bar:

            def show() -> None:
                bar.total = sum(total for _, total in self._bytes.values())
                present = sum(present for present, _ in self._bytes.values())
                bar.update(present - bar.n)

            check = functools.partial(self._check_data, image, everywhere)
            self._poll(self._targets, check, show)

    def _check_data(
        self, image: str, everywhere: bool, name: str
    ) -> str | None:
        target = self._sites[name].quick
        document = target.get(f'/images/{image}')
        if document['status'] not in _WITH_DATA:
            return None
        # The region name may differ from the name of the site that serves it.
        site = target.get('/geo')['site']
        replicas = [
            replica
            for replica in target.items(
                f'/geo/images/{image}/replicas', 'replicas'
            )
            if replica['site'] == site
            and (everywhere or replica['placement'] == 'required')
        ]
        if not replicas:
            return 'no data yet' if everywhere else None
        best = max(
            replicas,
            key=lambda replica: (
                replica['state'] == 'pulling',
                replica['present_bytes'] or 0,
            ),
        )
        is_complete = any(
            replica['state'] in ('complete', 'shard') for replica in replicas
        )
        if not is_complete or name in self._bytes:
            total = best['total_bytes'] or document['size'] or 0
            self._bytes[name] = best['present_bytes'] or 0, total
        return None if is_complete else _progress(best)
