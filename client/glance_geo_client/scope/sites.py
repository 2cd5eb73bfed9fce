# SPDX-License-Identifier: Apache-2.0
"""Discovers the sites in a scope and runs commands at them."""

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

from glance_geo_client import errors, site_names, terminal
from glance_geo_client.api import Api, Document, error_from_response
from glance_geo_client.scope import selection
from glance_geo_client.scope.changes import Changes
from glance_geo_client.scope.grammar import Around, Scope

_MAX_THREADS = 32
_READ_SECONDS = 120
"""Minimum read timeout for a site that has already responded to a probe."""
_WRITE_SECONDS = 3600
"""Timeout of a write. A store may take a long time to finish an upload."""


def run_parallel(
    work: Callable[[str], Any], names: Sequence[str]
) -> dict[str, Any]:
    """Call ``work(name)`` for each site name in parallel threads.

    :returns: a mapping from site name to the result or the raised exception
    """

    def attempt(name: str) -> Any:
        try:
            return work(name)
        except Exception as error:  # standard commands raise any type
            return error

    if len(names) < 2:
        return {name: attempt(name) for name in names}
    # Unlike an executor's threads, these do not delay the exit after Ctrl-C.
    with ThreadPool(min(len(names), _MAX_THREADS)) as pool:
        return dict(zip(names, pool.map(attempt, names, 1), strict=True))


class _Session(session.Session):
    """A session that records its writes and shows the progress of uploads.

    :ivar error: the error of the last failed write
    """

    def __init__(self, user_session: Any, changes: Changes, timeout: float):
        super().__init__(
            auth=user_session.auth,
            verify=user_session.verify,
            cert=user_session.cert,
            timeout=timeout,
        )
        self._changes = changes
        self.error: errors.ClientError | None = None

    def request(self, url, method, *arguments, **kwargs):
        # An unauthenticated request obtains a token and is not a write.
        if method in ('GET', 'HEAD') or kwargs.get('authenticated') is False:
            return super().request(url, method, *arguments, **kwargs)
        kwargs.setdefault('timeout', _WRITE_SECONDS)
        self._changes.writes += 1
        with contextlib.ExitStack() as stack:
            data = kwargs.get('data')
            if hasattr(data, 'readinto') and sys.stderr.isatty():
                total = requests.utils.super_len(data) or None
                bar = stack.enter_context(terminal.bar('Uploading', total))
                kwargs['data'] = CallbackIOWrapper(bar.update, data)
            response = super().request(url, method, *arguments, **kwargs)
        if response.ok:
            self._changes.note(method, response.url, response.json)
            return response
        if (method, response.status_code) != ('DELETE', 404):
            self.error = error_from_response(response)
        if response.status_code < 500 and not hasattr(data, 'read'):
            # The request was rejected and consumed no input, so another site
            # can be tried.
            self._changes.writes -= 1
        return response


class Site:
    """Replaces OpenStackClient's client manager to direct a command to one
    site.

    :param timeout: seconds to wait for the response to a probe or a poll
    :ivar image_geo: the HTTP client for the site
    :ivar changes: the resources that commands have written at the site
    """

    def __init__(self, manager: Any, endpoint: str, timeout: float):
        self._manager, self._endpoint = manager, endpoint
        self._timeout = timeout
        self.changes = Changes()
        read_timeout = max(timeout, _READ_SECONDS)
        self._session = _Session(manager.session, self.changes, read_timeout)
        self.image_geo = Api(self._session, endpoint, read_timeout)

    def __getattr__(self, name: str) -> Any:
        if name == 'image':  # never fall back to another site's client
            raise AttributeError(name)
        return getattr(self._manager, name)

    @functools.cached_property
    def image(self) -> Any:
        """The openstacksdk image service proxy for this site."""
        return connection.Connection(
            session=self._session,
            image_endpoint_override=self._endpoint,
            image_api_version='2',
        ).image

    @functools.cached_property
    def quick(self) -> Api:
        """An HTTP client for this site with a short timeout, for probes and
        polls.
        """
        probe_session = _Session(
            self._manager.session, Changes(), self._timeout
        )
        # Keep-alive connections to hundreds of sites would exhaust the file
        # descriptors.
        probe_session.additional_headers['Connection'] = 'close'
        return Api(probe_session, self._endpoint, self._timeout)

    def probe(self) -> None:
        """Check that the site can serve requests, by listing one image.

        :raises Unavailable: the site is unreachable, or cannot validate tokens
            or read its metadata
        """
        with contextlib.suppress(errors.RequestRejected):
            self.quick.get('/images', limit=1)

    def run(self, command: Any, parsed_args: Any) -> Any:
        """Run a cliff command at this site without printing its result.

        :returns: (headings, rows), or None if the command has no output
        """
        site_command = copy.copy(command)
        site_command.app = copy.copy(command.app)
        site_command.app.client_manager = self
        try:
            table = site_command.take_action(copy.deepcopy(parsed_args))
            if self._session.error:
                # openstacksdk ignores some errors, such as a rejected import.
                raise self._session.error
            if not isinstance(table, Iterable):
                return None
            headings, rows = table
            return list(headings), list(rows)  # rows may be fetched lazily
        except exceptions.ConnectionError as error:
            raise errors.Unavailable(
                f'{self._endpoint} stopped responding'
            ) from error


def _endpoints(manager: Any) -> dict[str, dict[str, str]]:
    """Return site name -> region -> image service URL, the user's site first.

    A site has several regions only if their names differ just in spelling.
    """
    listed = manager.auth_ref and (
        manager.auth_ref.service_catalog.get_endpoint_data_list(
            service_type='image', interface=manager.interface or 'public'
        )
    )
    endpoints: dict[str, dict[str, str]] = {}
    for endpoint in sorted(
        (endpoint for endpoint in listed or () if endpoint.region_name),
        key=lambda endpoint: (
            endpoint.region_name != manager.region_name,
            endpoint.region_name,
        ),
    ):
        region = endpoint.region_name
        regions = endpoints.setdefault(site_names.from_region(region), {})
        regions.setdefault(region, endpoint.url)
    if not endpoints:
        raise errors.UsageInvalid(
            '--os-scope selects regions of the service catalogue, but yours '
            'has no region with an image endpoint: authenticate to a '
            'project with Keystone, or disable the scope with --os-scope '
            "''"
        )
    return endpoints


class Sites:
    """The sites that ``--os-scope`` selects for one command, and their
    failures.

    :param manager: OpenStackClient's client manager
    :param timeout: seconds after which an unresponsive site is considered down
    :ivar scope: the expression, with zones and patterns resolved to site names
    :ivar failed: maps each failed site to its error; these are not contacted
        again
    :raises UsageInvalid: the scope names an unknown site or zone
    :raises ClientError: no site could provide the zones and round-trip times
    """

    def __init__(self, manager: Any, scope: Scope, timeout: float):
        self._manager, self._timeout = manager, timeout
        self._endpoints = _endpoints(manager)
        self._sites: dict[str, Site] = {}
        self._lists: dict[str | None, list[Document]] = {}
        self._unmeasured: dict[str, str] = {}
        self.failed: dict[str, Exception] = {}
        self.scope = selection.resolve(
            selection.with_site_names(scope), self._endpoints, self._expand
        )

    def __getitem__(self, name: str) -> Site:
        if name not in self._endpoints:
            raise errors.ClientError(
                'the service catalogue has no image endpoint in this region'
            )
        url, *others = set(self._endpoints[name].values())
        if others:
            raise errors.ClientError(
                f'the regions {", ".join(self._endpoints[name])} have the '
                'same site name but different image endpoints: choose one '
                "with --os-region-name and --os-scope ''"
            )
        if name not in self._sites:
            self._sites[name] = Site(self._manager, url, self._timeout)
        return self._sites[name]

    def _list_sites(self, centre: str | None) -> list[Document]:
        """Fetch the list of active sites from the first site that responds.

        :param centre: the site from which round-trip times are given; it is
            queried first, because other sites only have estimates
        """
        if centre in self._lists:
            return self._lists[centre]
        first, *others = sorted(
            self._endpoints, key=lambda name: name != centre
        )
        query, reasons = {'from': centre}, []
        for names in ([first], others[:3], others[3:]):
            for result in run_parallel(
                lambda site_name: self[site_name].quick.items(
                    '/geo/sites', 'sites', **query
                ),
                names,
            ).values():
                if isinstance(result, list):
                    result = [
                        site for site in result if site['state'] != 'retired'
                    ]
                    return self._lists.setdefault(centre, result)
                reasons.append(result)
        raise errors.ClientError(
            'cannot get zones and round-trip times from any site '
            f'({reasons[0]}): use only names of sites '
            f'({terminal.join_names([first, *others])})'
        )

    def _expand(self, term: str | Around) -> list[str]:
        if isinstance(term, Around):
            return self._around(term)
        listed = self._list_sites(None)
        matches = [
            site['name']
            for site in listed
            if fnmatch.fnmatchcase(site['name'], term)
            or (site['zone'] and fnmatch.fnmatchcase(site['zone'], term))
        ]
        if not matches:
            raise self._unknown(term, {site['zone'] or '' for site in listed})
        own = site_names.from_region(self._manager.region_name or '')
        return sorted(matches, key=lambda name: name != own)

    def _around(self, term: Around) -> list[str]:
        if term.centre not in self._endpoints:
            raise self._unknown(term.centre, set())
        near = []
        for site in self._list_sites(term.centre):
            if site['name'] == term.centre:
                continue
            if site['rtt_ms'] is None:
                self._unmeasured[site['name']] = term.centre
            elif site['rtt_ms'] <= term.rtt_ms:
                near.append((site['rtt_ms'], site['name']))
        return [term.centre, *(name for _, name in sorted(near))]

    def _unknown(self, name: str, zones: set[str]) -> errors.UsageInvalid:
        valid_names = [*sorted(self._endpoints), *sorted(zones - {''})]
        suggestions = difflib.get_close_matches(name, valid_names, 1)
        return errors.UsageInvalid(
            f'the scope names {name}, and there is no such site: '
            + (f'did you mean {suggestions[0]}? Use' if suggestions else 'use')
            + f' one of {terminal.join_names(valid_names)}'
        )

    @property
    def chosen(self) -> list[str]:
        """The names of the sites at which the command is to run.

        A failed site is included unless the site selection offers an
        alternative, as in ``paris | rennes``.
        """
        return selection.select_sites(self.scope, self.failed)

    def run_on_selected(self, work: Callable[[Site], Any]) -> dict[str, Any]:
        """Call ``work`` for each selected site, in parallel, with failover.

        If ``work`` raises an exception, the site is recorded in ``failed``. If
        the site selection offers an alternative, as in ``paris | rennes``,
        that site is tried instead.

        :returns: site name -> result for the successful sites, in the order of
            the selection
        """
        results: dict[str, Any] = {}
        while names := [
            name
            for name in self.chosen
            if name not in results and name not in self.failed
        ]:
            with terminal.elapsed(f'Waiting for {terminal.join_names(names)}'):
                outcomes = run_parallel(lambda name: work(self[name]), names)
            for name, outcome in outcomes.items():
                if isinstance(outcome, Exception):
                    self.failed[name] = outcome
                else:
                    results[name] = outcome
        return {name: results[name] for name in self.chosen if name in results}

    def report(self) -> bool:
        """Print the failed and skipped sites to stderr, grouped by reason.

        :returns: True if the remaining sites satisfy the ``--os-scope``
            expression
        """
        reasons: dict[str, list[str]] = {}
        for name, error in self.failed.items():
            text = ' '.join(str(error).split()) or type(error).__name__
            reasons.setdefault(text, []).append(name)
        left_out = sorted(self._unmeasured.keys() - set(self.chosen))
        for name in left_out:
            text = (
                f'skipped: the round-trip time from {self._unmeasured[name]} '
                'is unknown'
            )
            reasons.setdefault(text, []).append(name)
        for text, names in reasons.items():
            terminal.print_message(f'{", ".join(names)}: {text}')
        return selection.is_met(self.scope, self.failed) and not left_out

    def report_failure(self) -> errors.Exit:
        """Print the error of each failed site, and return the exit status
        FAILED.
        """
        self.report()
        if all(
            isinstance(error, errors.Unavailable)
            for error in self.failed.values()
        ):
            terminal.print_message(
                'Try again later, or with other sites in the scope.'
            )
        return errors.Exit.FAILED
