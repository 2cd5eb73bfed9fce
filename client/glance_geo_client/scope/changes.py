# SPDX-License-Identifier: Apache-2.0
"""Derives from a command's HTTP requests which resources it has written.

Inspecting requests works for all commands, including those of future clients,
and yields IDs even if the user gave names.
"""

import dataclasses
import re
from collections.abc import Callable
from urllib import parse

from glance_geo_client.api import IMAGE_ID, Document

_IMAGE_PATH = re.compile(rf'/v2/(?:geo/)?images/({IMAGE_ID})(/.+)?$')
_NAMESPACE_PATH = re.compile(r'/v2/metadefs/namespaces/([^/]+)')
_ID_IN_RESPONSE_PATH = re.compile(
    r'/v2/(images|metadefs/namespaces|geo/conflicts/resolve'
    r'|geo/trash/[^/]+/restore)$'
)


@dataclasses.dataclass
class Changes:
    """The resources that a command has written at one site.

    :ivar writes: number of requests that changed, or may have changed,
        something
    :ivar images: maps each written image ID to whether the image was deleted
    :ivar imports: IDs of the images whose import was started
    :ivar namespaces: names of the written metadata definition namespaces
    """

    writes: int = 0
    images: dict[str, bool] = dataclasses.field(default_factory=dict)
    imports: set[str] = dataclasses.field(default_factory=set)
    namespaces: set[str] = dataclasses.field(default_factory=set)

    def note(
        self, method: str, url: str, read_body: Callable[[], Document]
    ) -> None:
        """Record the image or namespace that a successful HTTP request
        changed.

        :param read_body: returns the JSON body of the response
        """
        path = parse.urlsplit(url).path
        if match := _IMAGE_PATH.search(path):
            self.images[match[1]] = method == 'DELETE' and not match[2]
            if match[2] == '/import':
                self.imports.add(match[1])
        elif match := _NAMESPACE_PATH.search(path):
            self.namespaces.add(parse.unquote(match[1]))
        elif match := _ID_IN_RESPONSE_PATH.search(path):
            body = read_body()
            if match[1] == 'metadefs/namespaces':
                self.namespaces.add(body['namespace'])
            elif match[1] != 'images' and body.get('kind') == 'namespace':
                self.namespaces.add(body['id'])
            else:
                self.images[body['id']] = False
