# SPDX-License-Identifier: Apache-2.0
"""The sites of a scope: finding them, and running a command at one."""

import contextlib
import copy
import difflib
import fnmatch
import functools
import sys
from collections.abc import Callable, Iterable, Sequence
from multiprocessing.pool import ThreadPool
from typing import Any

import requests
from keystoneauth1 import exceptions, session
from openstack import connection
from tqdm.utils import CallbackIOWrapper

from glance_geo_client import errors, terminal
from glance_geo_client.api import Api, Document, error_of
from glance_geo_client.scope import selection
from glance_geo_client.scope.changes import Changes
from glance_geo_client.scope.grammar import Around, Scope

_AT_ONCE = 32
_READ_SECONDS = 120
"""For which a site that has answered before may be silent, at least."""
_WRITE_SECONDS = 3600
"""The same for a write: a store may take long to finish an upload."""


def each(work: Callable[[str], Any], names: Sequence[str]) -> dict[str, Any]:
    """Do something for several sites at once.

    :returns: site -> the result, or the exception that was raised
    """

    def attempt(name: str) -> Any:
        try:
            return work(name)
        except Exception as error:  # stock commands raise all kinds
            return error

    if len(names) < 2:
        return {name: attempt(name) for name in names}
    # Unlike an executor's threads, these don't hold up the exit after Ctrl-C.
    with ThreadPool(min(len(names), _AT_ONCE)) as pool:
        return dict(zip(names, pool.map(attempt, names, 1), strict=True))


class _Session(session.Session):
    """Notes what is written through it, and shows the progress of uploads.

    :ivar error: of the last write that failed
    """

    def __init__(self, users: Any, changes: Changes, timeout: float):
        super().__init__(
            auth=users.auth,
            verify=users.verify,
            cert=users.cert,
            timeout=timeout,
        )
        self._changes = changes
        self.error: errors.ClientError | None = None

    def request(self, url, method, *arguments, **more):
        # A request without a token is one for a new token.
        if method in ('GET', 'HEAD') or more.get('authenticated') is False:
            return super().request(url, method, *arguments, **more)
        more.setdefault('timeout', _WRITE_SECONDS)
        self._changes.writes += 1
        with contextlib.ExitStack() as stack:
            data = more.get('data')
            if hasattr(data, 'readinto') and sys.stderr.isatty():
                total = requests.utils.super_len(data) or None
                bar = stack.enter_context(terminal.bar('Uploading', total))
                more['data'] = CallbackIOWrapper(bar.update, data)
            answer = super().request(url, method, *arguments, **more)
        if answer.ok:
            self._changes.note(method, answer.url, answer.json)
            return answer
        if (method, answer.status_code) != ('DELETE', 404):
            self.error = error_of(answer)
        if answer.status_code < 500 and not hasattr(data, 'read'):
            # It was refused, and no input was used up.
            self._changes.writes -= 1
        return answer


class Site:
    """One site; to a command it is the client manager.

    :ivar image_geo: its API
    :ivar changes: what commands have written there
    """

    def __init__(self, manager: Any, endpoint: str, patience: float):
        self._manager, self._endpoint = manager, endpoint
        self._patience = patience
        self.changes = Changes()
        timeout = max(patience, _READ_SECONDS)
        self._session = _Session(manager.session, self.changes, timeout)
        self.image_geo = Api(self._session, endpoint, timeout)

    def __getattr__(self, name: str) -> Any:
        if name == 'image':  # never fall back on another site's
            raise AttributeError(name)
        return getattr(self._manager, name)

    @functools.cached_property
    def image(self) -> Any:
        """openstacksdk's image service of this site."""
        return connection.Connection(
            session=self._session,
            image_endpoint_override=self._endpoint,
            image_api_version='2',
        ).image

    @functools.cached_property
    def quick(self) -> Api:
        """Its API, for questions that a healthy site answers at once."""
        own = _Session(self._manager.session, Changes(), self._patience)
        # Connections kept to hundreds of sites would use up the open files.
        own.additional_headers['Connection'] = 'close'
        return Api(own, self._endpoint, self._patience)

    def probe(self) -> None:
        """:raises Unavailable: it can't check tokens, or read its metadata"""
        with contextlib.suppress(errors.Refused):
            self.quick.get('/images', limit=1)

    def run(self, command: Any, parsed_args: Any) -> Any:
        """Run a command here; return its table, if it has one."""
        here = copy.copy(command)
        here.app = copy.copy(command.app)
        here.app.client_manager = self
        try:
            table = here.take_action(copy.deepcopy(parsed_args))
            if self._session.error:
                # openstacksdk overlooks some, such as a refused import.
                raise self._session.error
            if not isinstance(table, Iterable):
                return None
            headings, rows = table
            return list(headings), list(rows)  # rows may be fetched lazily
        except exceptions.ConnectionError as error:
            raise errors.Unavailable(
                f'{self._endpoint} stopped answering'
            ) from error


def _endpoints(manager: Any) -> dict[str, str]:
    """Return region -> URL of the image service, the user's region first."""
    listed = manager.auth_ref and (
        manager.auth_ref.service_catalog.get_endpoint_data_list(
            service_type='image', interface=manager.interface or 'public'
        )
    )
    found: dict[str, str] = {}
    for its in sorted(
        (its for its in listed or () if its.region_name),
        key=lambda its: (
            its.region_name != manager.region_name,
            its.region_name,
        ),
    ):
        found.setdefault(its.region_name, its.url)
    if not found:
        raise errors.UsageInvalid(
            'a scope names regions of the service catalogue, and you have '
            'none with an image endpoint: sign in to a project at Keystone, '
            "or turn the scope off with --os-scope ''"
        )
    return found


class Sites:
    """The sites of one command's scope, and how it has gone at each.

    :param patience: seconds after which a silent site counts as down
    :ivar scope: resolved
    :ivar failed: site -> why it is not asked again
    :raises UsageInvalid: the scope names what there is not
    :raises ClientError: no site says what its zones and distances mean
    """

    def __init__(self, manager: Any, scope: Scope, patience: float):
        self._manager, self._patience = manager, patience
        self._endpoints = _endpoints(manager)
        self._sites: dict[str, Site] = {}
        self._lists: dict[str | None, list[Document]] = {}
        self._unmeasured: dict[str, str] = {}
        self.failed: dict[str, Exception] = {}
        self.scope = selection.resolve(scope, self._endpoints, self._expand)

    def __getitem__(self, name: str) -> Site:
        if name not in self._endpoints:
            raise errors.ClientError(
                'the service catalogue has no image endpoint in this region'
            )
        if name not in self._sites:
            self._sites[name] = Site(
                self._manager, self._endpoints[name], self._patience
            )
        return self._sites[name]

    def _listed(self, centre: str | None) -> list[Document]:
        """Return the cloud's sites, from the first that tells.

        :param centre: from where distances count; it is asked first, since it
            has measured what others estimate
        """
        if centre in self._lists:
            return self._lists[centre]
        first, *others = sorted(self._endpoints, key=lambda its: its != centre)
        query, reasons = {'from': centre}, []
        for names in ([first], others[:3], others[3:]):
            for found in each(
                lambda at: self[at].quick.items(
                    '/geo/sites', 'sites', **query
                ),
                names,
            ).values():
                if isinstance(found, list):
                    found = [it for it in found if it['state'] != 'retired']
                    return self._lists.setdefault(centre, found)
                reasons.append(found)
        raise errors.ClientError(
            f'no site tells its zones and distances ({reasons[0]}): use only '
            f'names of sites ({terminal.named([first, *others])})'
        )

    def _expand(self, term: str | Around) -> list[str]:
        if isinstance(term, Around):
            return self._around(term)
        listed = self._listed(None)
        found = [
            its['name']
            for its in listed
            if fnmatch.fnmatchcase(its['name'], term)
            or (its['zone'] and fnmatch.fnmatchcase(its['zone'], term))
        ]
        if not found:
            raise self._unknown(term, {its['zone'] or '' for its in listed})
        return sorted(found, key=lambda it: it != self._manager.region_name)

    def _around(self, term: Around) -> list[str]:
        if term.centre not in self._endpoints:
            raise self._unknown(term.centre, set())
        near = []
        for its in self._listed(term.centre):
            if its['name'] == term.centre:
                continue
            if its['rtt_ms'] is None:
                self._unmeasured[its['name']] = term.centre
            elif its['rtt_ms'] <= term.rtt_ms:
                near.append((its['rtt_ms'], its['name']))
        return [term.centre, *(name for _, name in sorted(near))]

    def _unknown(self, name: str, zones: set[str]) -> errors.UsageInvalid:
        known = [*sorted(self._endpoints), *sorted(zones - {''})]
        like = difflib.get_close_matches(name, known, 1)
        return errors.UsageInvalid(
            f'the scope names {name}, and there is no such site: '
            + (f'did you mean {like[0]}? Use' if like else 'use')
            + f' one of {terminal.named(known)}'
        )

    @property
    def chosen(self) -> list[str]:
        """The sites that the scope means now, failed ones too."""
        return selection.chosen(self.scope, self.failed)

    def ask(self, work: Callable[[Site], Any]) -> dict[str, Any]:
        """Do something at the chosen sites, and at others in place of those
        that fail; at most once at each.

        :returns: site -> result, in the scope's order
        """
        results: dict[str, Any] = {}
        while names := [
            name
            for name in self.chosen
            if name not in results and name not in self.failed
        ]:
            with terminal.elapsed(f'Waiting for {terminal.named(names)}'):
                found = each(lambda name: work(self[name]), names)
            for name, its in found.items():
                if isinstance(its, Exception):
                    self.failed[name] = its
                else:
                    results[name] = its
        return {name: results[name] for name in self.chosen if name in results}

    def report(self) -> bool:
        """Name each site that failed, and say each reason once.

        :returns: whether the scope was met all the same
        """
        reasons: dict[str, list[str]] = {}
        for name, error in self.failed.items():
            text = ' '.join(str(error).split()) or type(error).__name__
            reasons.setdefault(text, []).append(name)
        left_out = sorted(self._unmeasured.keys() - set(self.chosen))
        for name in left_out:
            text = f'left out: no distance from {self._unmeasured[name]} known'
            reasons.setdefault(text, []).append(name)
        for text, names in reasons.items():
            terminal.say(f'{", ".join(names)}: {text}')
        return selection.is_met(self.scope, self.failed) and not left_out

    def give_up(self) -> errors.Exit:
        """Say why no site did what was asked."""
        self.report()
        if all(
            isinstance(error, errors.Unavailable)
            for error in self.failed.values()
        ):
            terminal.say('Try again later, or with other sites in the scope.')
        return errors.Exit.FAILED
