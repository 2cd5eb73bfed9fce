# SPDX-License-Identifier: Apache-2.0
"""HTTP client for one site's Glance API and its ``/v2/geo`` extension."""

import html
import re
from collections.abc import Iterator
from typing import Any
from urllib import parse

from keystoneauth1 import exceptions

from glance_geo_client import errors

Document = dict[str, Any]

IMAGE_ID = r'[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}'
# The microversion header. Only a site that serves /v2/geo returns it.
_VERSION_HEADER = 'OpenStack-API-Version'
# The service and the microversion that this client requests.
_VERSION = 'image-geo 1.0'
_PAGE = 1000
_MESSAGE_LENGTH = 1000


def quote_segment(name: str) -> str:
    """Percent-encode a name for use as one segment of a URL path."""
    return parse.quote(name, safe='')


def _message(response: Any) -> str:
    """Extract a one-line message from an HTTP error response.

    The response may come from the geo API, Keystone, Glance or a proxy.
    """
    try:
        body = response.json()
        text = str(body.get('error', body)['message'])
    except (ValueError, KeyError, TypeError, AttributeError):
        text = response.text
    if _VERSION_HEADER not in response.headers:
        text = html.unescape(re.sub(r'<[^<>]*>', ' ', text))
    text = ' '.join(text.split())[:_MESSAGE_LENGTH]
    return f'{text} (HTTP {response.status_code})'


def error_from_response(response: Any) -> errors.ClientError:
    """Convert an HTTP error response (status 400 or above) to an exception.

    :returns: ``Unavailable`` for a server error other than 501, otherwise
        ``RequestRejected``
    """
    if response.status_code >= 500 and response.status_code != 501:
        return errors.Unavailable(_message(response))
    return errors.RequestRejected(_message(response), response.status_code)


def _describe_connection_error(error: Exception, timeout: float) -> str:
    if isinstance(error, exceptions.SSLError):
        return 'TLS handshake failed; check --os-cacert'
    if isinstance(error, exceptions.ConnectTimeout):
        return f'timed out after {timeout:g} s'
    # Three libraries wrap the operating system's error in their own text.
    match = re.search(r'\[Errno -?\d+\] ([\w ]+)', str(error))
    return match[1].lower() if match else 'the connection was lost'


class Api:
    """HTTP client for the image endpoint of one site. It never retries.

    Paths are relative to ``/v2``. All methods raise ``Unavailable`` if the
    site is unreachable or has a server error, and ``RequestRejected`` if it
    rejects the request.

    :param session: keystoneauth session with the user's credentials
    :param endpoint: URL of the site's image service
    :param timeout: maximum wait for a response, in seconds
    """

    def __init__(self, session: Any, endpoint: str, timeout: float = 120):
        self._session = session
        self._root = re.sub(r'(/v2(\.\d+)?)?/*$', '', endpoint)
        self._timeout = timeout

    def request(self, method: str, path: str, **kwargs: Any) -> Any:
        """Send an HTTP request and return the successful
        ``requests.Response``.

        :param path: path relative to ``/v2``
        :param kwargs: passed to the keystoneauth session
        :raises ClientError: the site is unreachable or returned an error
            status
        """
        is_geo_api = path.startswith('/geo')
        kwargs.setdefault('timeout', self._timeout)
        if is_geo_api:
            kwargs['headers'] = {_VERSION_HEADER: _VERSION}
        try:
            response = self._session.request(
                f'{self._root}/v2{path}', method, raise_exc=False, **kwargs
            )
        except exceptions.ConnectionError as error:
            raise errors.Unavailable(
                f'{self._root} is not responding '
                f'({_describe_connection_error(error, kwargs["timeout"])})'
            ) from error
        status = response.status_code
        if (
            status == 404
            and is_geo_api
            and _VERSION_HEADER not in response.headers
        ):
            raise errors.RequestRejected(
                f'{self._root} does not serve /v2/geo: ask its operator to '
                f'add egg:glance_geo#geo to the pipeline of glance-api',
                501,
            )
        if status >= 400:
            raise error_from_response(response)
        return response

    def call(self, method: str, path: str, **kwargs: Any) -> Document:
        """Send an HTTP request to the site and return the parsed JSON body.

        :param path: path relative to ``/v2``
        :param kwargs: passed to the keystoneauth session
        :raises ClientError: the site is unreachable, or returned an error
            status or a body that is not a JSON object
        """
        response = self.request(method, path, **kwargs)
        try:
            return dict(response.json())
        except (ValueError, TypeError) as error:
            raise errors.Unavailable(
                f'{self._root} returned a response that is not a JSON '
                'object; it may not be a Glance endpoint'
            ) from error

    def get(self, path: str, **query: Any) -> Document:
        """Send a GET request and return the parsed JSON body.

        :param query: query parameters; None values are omitted
        """
        return self.call('GET', path, params=query)

    def find(self, path: str) -> Document | None:
        """Send a GET request and return the JSON body, or None on HTTP 404."""
        try:
            return self.get(path)
        except errors.RequestRejected as error:
            if error.status != 404:
                raise
            return None

    def _pages(self, path: str, query: Document) -> Iterator[Document]:
        marker: str | None = None
        seen: set[str | None] = set()
        while marker not in seen:
            seen.add(marker)
            page = self.get(path, **query, limit=_PAGE, marker=marker)
            yield page
            if not page.get('next'):
                return
            # Use only the marker of the link, so that a hostile link cannot
            # send the token to another host.
            link = parse.urlsplit(page['next'])
            marker = dict(parse.parse_qsl(link.query)).get('marker')
        raise errors.Unavailable(
            f'cannot list {path}: {self._root} returned the same page twice'
        )

    def get_all_pages(self, path: str, key: str, **query: Any) -> Document:
        """Fetch all pages of a paginated list and combine them.

        :param key: the JSON key that holds the items of each page
        :returns: the last page, with the items of all pages under ``key``
        """
        pages = list(self._pages(path, query))
        return {
            **pages[-1],
            key: [item for page in pages for item in page[key]],
        }

    def items(self, path: str, key: str, **query: Any) -> list[Document]:
        """Fetch all pages of a list and return the items stored under
        ``key``.
        """
        return self.get_all_pages(path, key, **query)[key]

    def image(self, name: str) -> Document:
        """Look up an image by ID or name, and return its Glance JSON document.

        :raises RequestRejected: no image matches, or several have that name
        """
        if re.fullmatch(IMAGE_ID, name):
            if image := self.find(f'/images/{name}'):
                return image
        for hidden in ('false', 'true'):
            listed = self.items(
                '/images', 'images', name=name, os_hidden=hidden
            )
            matches = [
                candidate for candidate in listed if candidate['name'] == name
            ]
            if len(matches) > 1:
                raise errors.RequestRejected(
                    f'{len(matches)} images are named {name}: use the ID, '
                    f'which "openstack image list" shows',
                    409,
                )
            if matches:
                return matches[0]
        raise errors.RequestRejected(
            f'no image with the name or ID {name} is visible to you: see '
            '"openstack image list"',
            404,
        )

    def image_id(self, name: str) -> str:
        """Resolve an image name to its ID. An ID is returned without a
        lookup.
        """
        return name if re.fullmatch(IMAGE_ID, name) else self.image(name)['id']
