# SPDX-License-Identifier: Apache-2.0
"""Send image API requests from inside an edge site of a lab.

The client is curl in the site's network namespace, so a request to another
site crosses the emulated link.
"""

import json
import os
import uuid
from collections.abc import Sequence
from typing import Any, NamedTuple

from geolab import processes
from geolab.lab import Lab
from geolab.processes import LabError

from benchlib.formats import READER

PATCH_TYPE = 'application/openstack-images-v2.1-json-patch'
_TIMEOUT_SECONDS = 60


class Request(NamedTuple):
    """A request for ``path`` below ``/v2/images``, with a JSON body."""

    method: str
    path: str = ''
    body: Any = None


def set_note(image: str, note: str) -> Request:
    """Return a request that sets the property ``note`` of an image."""
    patch = [{'op': 'add', 'path': '/note', 'value': note}]
    return Request('PATCH', f'/{image}', patch)


def life_cycle(name: str = 'bench') -> dict[str, Request]:
    """Return the requests of a new image's life, by kind, in their order."""
    image = str(uuid.uuid4())
    return {
        'create': Request('POST', '', {'id': image, 'name': name}),
        'show': Request('GET', f'/{image}'),
        'update': set_note(image, 'updated'),
        'list': Request('GET'),
        'delete': Request('DELETE', f'/{image}'),
    }


class EdgeClient:
    """A user at the site ``READER`` who calls the glance-api of ``api_site``.

    :param token: the user's lab token
    """

    def __init__(self, lab: Lab, api_site: str, token: str):
        self._lab, self._token = lab, token
        self._url = f'{lab.sites[api_site]["endpoint"]}/v2/images'

    def _arguments(self, request: Request, timeout: float) -> list[str]:
        kind = PATCH_TYPE if request.method == 'PATCH' else 'application/json'
        body = '--json', json.dumps(request.body)
        return [
            *('--silent', '--show-error', '--fail', '--noproxy', '*'),
            *('--max-time', str(timeout), '--request', request.method),
            *('--header', f'X-Auth-Token: {self._token}'),
            *('--header', f'Content-Type: {kind}'),
            *(body if request.body else ()),
            self._url + request.path,
        ]

    def _curl(self, arguments: Sequence[str]) -> str:
        command = ['curl', '--fail-early', *arguments]
        return str(processes.check(*self._lab.command(READER, command)))

    def send(
        self, request: Request, timeout: float = _TIMEOUT_SECONDS
    ) -> str | None:
        """Return the text of the response, or None if the request failed.

        :param timeout: in seconds
        """
        try:
            return self._curl(self._arguments(request, timeout))
        except LabError:
            return None

    def time(self, requests: Sequence[Request]) -> list[float]:
        """Return the seconds of each request, on one established connection.

        :raises LabError: a request failed
        """
        arguments = []
        # The first request opens the connection and its congestion window.
        for request in (Request('GET'), *requests):
            arguments += self._arguments(request, _TIMEOUT_SECONDS)
            arguments += '--output', os.devnull, '--write-out'
            arguments += '%{num_connects} %{time_total}\n', '--next'
        lines = self._curl(arguments[:-1]).splitlines()[1:]
        connects, seconds = zip(*map(str.split, lines), strict=True)
        if set(connects) != {'0'}:
            raise LabError(f'{self._url} did not keep the connection open')
        return list(map(float, seconds))
