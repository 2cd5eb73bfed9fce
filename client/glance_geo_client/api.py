# SPDX-License-Identifier: Apache-2.0
"""Requests to one site's image endpoint: ``/v2/geo``, and Glance's own API."""

import html
import re
from collections.abc import Iterator
from typing import Any
from urllib import parse

from keystoneauth1 import exceptions

from glance_geo_client import errors

Document = dict[str, Any]

IMAGE_ID = r'[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}'
_VERSION_HEADER, _VERSION = 'OpenStack-API-Version', 'image-geo 1.0'
_PAGE = 1000
_MESSAGE_LENGTH = 1000


def quoted(name: str) -> str:
    """Return a name as one segment of a path."""
    return parse.quote(name, safe='')


def _message(answer: Any) -> str:
    """Return the text of an error of ours, Keystone's, Glance's or a proxy."""
    try:
        body = answer.json()
        text = str(body.get('error', body)['message'])
    except (ValueError, KeyError, TypeError, AttributeError):
        text = answer.text
    if _VERSION_HEADER not in answer.headers:
        text = html.unescape(re.sub(r'<[^<>]*>', ' ', text))
    text = ' '.join(text.split())[:_MESSAGE_LENGTH]
    return f'{text} (HTTP {answer.status_code})'


def error_of(answer: Any) -> errors.ClientError:
    """Return the error that a response with a status from 400 on means."""
    if answer.status_code >= 500 and answer.status_code != 501:
        return errors.Unavailable(_message(answer))
    return errors.Refused(_message(answer), answer.status_code)


def _why_silent(error: Exception, timeout: float) -> str:
    if isinstance(error, exceptions.SSLError):
        return 'TLS failed; see --os-cacert'
    if isinstance(error, exceptions.ConnectTimeout):
        return f'silent for {timeout:g} s'
    # The system's reason is wrapped in the texts of three libraries.
    found = re.search(r'\[Errno -?\d+\] ([\w ]+)', str(error))
    return found[1].lower() if found else 'the connection broke'


class Api:
    """One site's endpoint. No request is repeated here.

    All methods raise ``Unavailable`` or ``Refused``. Paths are below ``/v2``.

    :param session: keystoneauth's, with the user's credentials
    :param timeout: seconds for which the site may be silent
    """

    def __init__(self, session: Any, endpoint: str, timeout: float = 120):
        self._session = session
        self._root = re.sub(r'(/v2(\.\d+)?)?/*$', '', endpoint)
        self._timeout = timeout

    def request(self, method: str, path: str, **more: Any) -> Any:
        """Return the ``requests.Response`` of a request that succeeded."""
        is_ours = path.startswith('/geo')
        more.setdefault('timeout', self._timeout)
        if is_ours:
            more['headers'] = {_VERSION_HEADER: _VERSION}
        try:
            answer = self._session.request(
                f'{self._root}/v2{path}', method, raise_exc=False, **more
            )
        except exceptions.ConnectionError as error:
            raise errors.Unavailable(
                f'{self._root} does not answer '
                f'({_why_silent(error, more["timeout"])})'
            ) from error
        status = answer.status_code
        if status == 404 and is_ours and _VERSION_HEADER not in answer.headers:
            raise errors.Refused(
                f'{self._root} does not serve /v2/geo: ask its operator to '
                f'add egg:glance_geo#geo to the pipeline of glance-api',
                501,
            )
        if status >= 400:
            raise error_of(answer)
        return answer

    def call(self, method: str, path: str, **more: Any) -> Document:
        """Return the JSON object that a request is answered with."""
        answer = self.request(method, path, **more)
        try:
            return dict(answer.json())
        except (ValueError, TypeError) as error:
            raise errors.Unavailable(
                f'{self._root} does not answer with JSON, as Glance would'
            ) from error

    def get(self, path: str, **query: Any) -> Document:
        """Return a document; parameters that are None are left out."""
        return self.call('GET', path, params=query)

    def find(self, path: str) -> Document | None:
        """Return a document; None if there is none."""
        try:
            return self.get(path)
        except errors.Refused as error:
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
            # Only the marker is taken, so that no link leads a token away.
            link = parse.urlsplit(page['next'])
            marker = dict(parse.parse_qsl(link.query)).get('marker')
        raise errors.Unavailable(f'{self._root} repeats the pages of {path}')

    def whole(self, path: str, key: str, **query: Any) -> Document:
        """Return a list's last page, with all pages' items under ``key``."""
        pages = list(self._pages(path, query))
        return {
            **pages[-1],
            key: [item for page in pages for item in page[key]],
        }

    def items(self, path: str, key: str, **query: Any) -> list[Document]:
        """Return the items of all pages of a list."""
        return self.whole(path, key, **query)[key]

    def image(self, name: str) -> Document:
        """Return the image that has an id, or the only one with a name."""
        if re.fullmatch(IMAGE_ID, name):
            if image := self.find(f'/images/{name}'):
                return image
        for hidden in ('false', 'true'):
            listed = self.items(
                '/images', 'images', name=name, os_hidden=hidden
            )
            found = [each for each in listed if each['name'] == name]
            if len(found) > 1:
                raise errors.Refused(
                    f'{len(found)} images are named {name}: use the ID, '
                    f'which "openstack image list" shows',
                    409,
                )
            if found:
                return found[0]
        raise errors.Refused(
            f'no image that you may see has the name or ID {name}: see '
            f'"openstack image list"',
            404,
        )

    def image_id(self, name: str) -> str:
        """Return an image's id; an id is not looked up."""
        return name if re.fullmatch(IMAGE_ID, name) else self.image(name)['id']
