# SPDX-License-Identifier: Apache-2.0
"""Waiting until a write has arrived at the sites of its scope."""

import functools
import shlex
import time
from collections.abc import Callable, Sequence

from glance_geo_client import api, cells, errors, terminal
from glance_geo_client.scope import merge
from glance_geo_client.scope.sites import Sites, each

_FIRST_PAUSE, _LONGEST_PAUSE = 0.1, 1.0
_WITH_DATA = ('active', 'deactivated')


def _progress(replica: api.Document) -> str:
    parts = [f'data {replica["state"]}', f'{int(replica["percent"] or 0)}%']
    if replica['bytes_per_s']:
        parts.append(cells.rate(replica['bytes_per_s']))
    if replica['seconds_left']:
        parts.append(f'{cells.duration(replica["seconds_left"])} left')
    if replica['placement'] == 'excluded':
        parts.append('its placement does not allow it there')
    return ', '.join(filter(None, [*parts, replica['error']]))


class Barrier:
    """Waits for what one site has written; it changes nothing itself.

    Sites that can't be asked are entered in ``sites.failed``.

    :param seconds: how long it waits in all
    :ivar pending: site -> what it still lacked when the time was over
    """

    def __init__(self, sites: Sites, writer: str, seconds: float):
        self._sites, self._writer = sites, writer
        self._origin = sites[writer].quick
        self._changes = sites[writer].changes
        self._targets = sites.chosen
        self._deadline = time.monotonic() + seconds
        self._is_patient = False
        self._bytes: dict[str, tuple[int, int]] = {}
        self.pending: dict[str, str] = {}

    @property
    def lost(self) -> bool:
        """Whether a site that was awaited could not be asked."""
        return any(name in self._sites.failed for name in self._targets)

    def advice(self) -> str:
        """Return a sentence with the command that follows the rest, or ''."""
        for image, is_deleted in self._changes.images.items():
            scope, rest = ' & '.join(self._targets), f'show {image}'
            if self._is_patient:
                scope, rest = self._writer, f'replica list {image} --watch'
            if not is_deleted:
                return (
                    f' Follow it with: openstack --os-scope '
                    f'{shlex.quote(scope)} image {rest}'
                )
        return ''

    def wait_for_metadata(self) -> None:
        """Wait until the sites that answer have the change."""
        others = [name for name in self._targets if name != self._writer]
        if not others:
            return
        with terminal.elapsed('Waiting for the change to arrive'):
            try:
                versions = self._versions()
            except errors.ClientError as error:
                self._sites.failed[self._writer] = error
                return
            self._poll(others, functools.partial(self._lacks, versions))

    def wait_for_all(self, everywhere: bool) -> None:
        """Wait also for imports, for image data, and for sites that are down.

        :param everywhere: each site must get the data, and not only those
            that the image's placement names so far
        :raises ClientError: an import has failed
        """
        self._is_patient = True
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
        lacks: Callable[[str], str | None],
        show: Callable[[], None] = lambda: None,
    ) -> None:
        """Ask sites, at least once, until they lack nothing or time is up."""
        failed, pause = self._sites.failed, _FIRST_PAUSE
        names = [n for n in names if n not in failed and n not in self.pending]
        while names:
            found = each(lacks, names)
            show()
            is_over = time.monotonic() >= self._deadline
            names = []
            for name, its in found.items():
                may_end = isinstance(its, str) or (
                    self._is_patient and isinstance(its, errors.Unavailable)
                )
                if may_end and not is_over:
                    names.append(name)
                elif isinstance(its, Exception):
                    failed[name] = its
                elif its:
                    self.pending[name] = its
            time.sleep(pause if names else 0)
            pause = min(pause * 2, _LONGEST_PAUSE)

    def _versions(self) -> dict[str, api.Document]:
        """Return for each image what to ask the other sites."""
        found: dict[str, api.Document] = {}
        for image, is_deleted in self._changes.images.items():
            if is_deleted:
                found[image] = {'deleted': True}
            else:
                its = self._origin.get(f'/geo/images/{image}/version')
                found[image] = {'version': its['version']}
        return found

    def _lacks(
        self, versions: dict[str, api.Document], name: str
    ) -> str | None:
        there = self._sites[name].quick
        for image, version in versions.items():
            path = f'/geo/images/{image}/arrival'
            if not there.call('POST', path, json=version)['arrived']:
                return f'the change of image {image} has not arrived'
        for namespace in self._changes.namespaces:
            # Namespaces have no versions. The origin is read each time, so
            # that a later write does not keep the two apart for ever.
            path = f'/metadefs/namespaces/{api.quoted(namespace)}'
            ours, its = self._origin.find(path), there.find(path)
            if merge.mark(ours) != merge.mark(its):
                return f'the change of namespace {namespace} has not arrived'
        return None

    def _wait_for_import(self, image: str) -> None:
        has_failed = False

        def lacks(_: str) -> str | None:
            nonlocal has_failed
            its = self._origin.get(f'/images/{image}')
            if its.get('os_glance_import_task'):
                return f'the import is under way (status {its["status"]})'
            has_failed = its['status'] not in _WITH_DATA
            return None

        with terminal.elapsed(f'Importing at {self._writer}'):
            self._poll([self._writer], lacks)
        if has_failed:
            raise errors.ClientError(
                f'{self._writer}: the import of image {image} has failed: '
                f'check that the site can read the source, and import again'
            )

    def _wait_for_data(self, image: str, everywhere: bool) -> None:
        self._bytes.clear()
        with terminal.bar('Copying', None) as bar:

            def show() -> None:
                bar.total = sum(total for _, total in self._bytes.values())
                held = sum(held for held, _ in self._bytes.values())
                bar.update(held - bar.n)

            lacks = functools.partial(self._lacks_data, image, everywhere)
            self._poll(self._targets, lacks, show)

    def _lacks_data(
        self, image: str, everywhere: bool, name: str
    ) -> str | None:
        there = self._sites[name].quick
        shown = there.get(f'/images/{image}')
        if shown['status'] not in _WITH_DATA:
            return None
        # A region need not be spelt like the site that serves it.
        site = there.get('/geo')['site']
        own = [
            its
            for its in there.items(f'/geo/images/{image}/replicas', 'replicas')
            if its['site'] == site
            and (everywhere or its['placement'] == 'required')
        ]
        if not own:
            return 'no data yet' if everywhere else None
        best = max(own, key=lambda its: its['present_bytes'] or 0)
        is_held = any(its['state'] in ('complete', 'shard') for its in own)
        if not is_held or name in self._bytes:
            total = best['total_bytes'] or shown['size'] or 0
            self._bytes[name] = best['present_bytes'] or 0, total
        return None if is_held else _progress(best)
