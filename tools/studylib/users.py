# SPDX-License-Identifier: Apache-2.0
"""A user of one site, who knows Glance's image API and nothing of ours."""

import hashlib
import json
import ssl

import httpx

_PATCH = 'application/openstack-images-v2.1-json-patch'
_RAW = {'disk_format': 'raw', 'container_format': 'bare'}
# Labs serve plain HTTP; a client would load all authorities for nothing.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def checksum(data: bytes) -> str:
    """Return the ``checksum`` that Glance shows for some bits."""
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


class User:
    """Every call raises ``httpx.HTTPError`` unless it is answered with
    success, and none is repeated.

    :param patience: seconds of silence after which a request is given up
    """

    def __init__(self, endpoint: str, patience: float = 120.0):
        self.http = httpx.Client(
            base_url=f'{endpoint}/v2',
            timeout=patience,
            trust_env=False,
            verify=_TLS,
            # The server may close a kept connection just as a write is sent.
            limits=httpx.Limits(max_keepalive_connections=0),
        )

    def _ask(self, method, path, **how) -> httpx.Response:
        answer = self.http.request(method, f'images{path}', **how)
        return answer.raise_for_status()

    def create(self, data: bytes | None = None, **values) -> str:
        """Create an image, with bits if there are some; return its id."""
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
        """Return an image; None: the site says that there is none."""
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
