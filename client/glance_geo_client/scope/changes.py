# SPDX-License-Identifier: Apache-2.0
"""What a command has written, told from its requests; pure.

Requests say it alike for all commands, also those of later clients, and by id
where the user gave a name.
"""

import dataclasses
import re
from collections.abc import Callable
from urllib import parse

from glance_geo_client.api import IMAGE_ID, Document

_OF_IMAGE = re.compile(rf'/v2/(?:geo/)?images/({IMAGE_ID})(/.+)?$')
_OF_NAMESPACE = re.compile(r'/v2/metadefs/namespaces/([^/]+)')
_ANSWER_NAMES_IT = re.compile(
    r'/v2/(images|metadefs/namespaces|geo/conflicts/resolve'
    r'|geo/trash/[^/]+/restore)$'
)


@dataclasses.dataclass
class Changes:
    """What was written at one site.

    :ivar writes: requests that have, or may have, changed something
    :ivar images: id -> whether the image was deleted
    :ivar imports: ids of the images whose import was begun
    :ivar namespaces: names of metadata definitions' namespaces
    """

    writes: int = 0
    images: dict[str, bool] = dataclasses.field(default_factory=dict)
    imports: set[str] = dataclasses.field(default_factory=set)
    namespaces: set[str] = dataclasses.field(default_factory=set)

    def note(
        self, method: str, url: str, answer: Callable[[], Document]
    ) -> None:
        """Note a write that succeeded.

        :param answer: returns the body of its answer
        """
        path = parse.urlsplit(url).path
        if found := _OF_IMAGE.search(path):
            self.images[found[1]] = method == 'DELETE' and not found[2]
            if found[2] == '/import':
                self.imports.add(found[1])
        elif found := _OF_NAMESPACE.search(path):
            self.namespaces.add(parse.unquote(found[1]))
        elif found := _ANSWER_NAMES_IT.search(path):
            its = answer()
            if found[1] == 'metadefs/namespaces':
                self.namespaces.add(its['namespace'])
            elif found[1] != 'images' and its.get('kind') == 'namespace':
                self.namespaces.add(its['id'])
            else:
                self.images[its['id']] = False
