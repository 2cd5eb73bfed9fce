# SPDX-License-Identifier: Apache-2.0
"""A client of one site that uses only Glance's standard image API."""

import hashlib
import json
import ssl

import httpx

_PATCH = 'application/openstack-images-v2.1-json-patch'
_RAW = {'disk_format': 'raw', 'container_format': 'bare'}
# Labs serve plain HTTP, so avoid the cost of loading all CA certificates.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def checksum(data: bytes) -> str:
    """Return the ``checksum`` that Glance shows for image data."""
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


class User:
    """An image API client. Failed calls raise ``httpx.HTTPError`` without
    retry.

    :param timeout: seconds without a response before a request times out
    """

    def __init__(self, endpoint: str, timeout: float = 120.0):
        self.http = httpx.Client(
            base_url=f'{endpoint}/v2',
            timeout=timeout,
            trust_env=False,
            verify=_TLS,
            # The server may close a kept connection just as a write is sent.
            limits=httpx.Limits(max_keepalive_connections=0),
        )

    def _ask(self, method, path, **options) -> httpx.Response:
        response = self.http.request(method, f'images{path}', **options)
        return response.raise_for_status()

    def create(self, data: bytes | None = None, **values) -> str:
        """Create an image, upload ``data`` if given, and return its id."""
        image = self._ask('POST', '', json={**_RAW, **values}).json()['id']
        if data is not None:
            self.upload(image, data)
        return image

    def upload(self, image: str, data: bytes) -> None:
        headers = {'Content-Type': 'application/octet-stream'}
        self._ask('PUT', f'/{image}/file', content=data, headers=headers)

    def download(self, image: str) -> bytes:
        return self._ask('GET', f'/{image}/file').content

    def show(self, image: str) -> dict | None:
        """Return an image, or None if the site responds with HTTP 404."""
        answer = self.http.get(f'images/{image}')
        if answer.status_code == httpx.codes.NOT_FOUND:
            return None
        return answer.raise_for_status().json()

    def images(self, limit: int = 1000, **filters) -> list[dict]:
        query = {'limit': limit, **filters}
        return self._ask('GET', '', params=query).json()['images']

    def set(self, image: str, name: str, value: str) -> None:
        body = json.dumps([{'op': 'add', 'path': f'/{name}', 'value': value}])
        headers = {'Content-Type': _PATCH}
        self._ask('PATCH', f'/{image}', content=body, headers=headers)

    def tag(self, image: str, tag: str) -> None:
        self._ask('PUT', f'/{image}/tags/{tag}')

    def delete(self, image: str) -> None:
        self._ask('DELETE', f'/{image}')
