# SPDX-License-Identifier: Apache-2.0
"""What a handler is, and what it gets."""

import dataclasses
import functools
import heapq
import re
import urllib.parse
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any

from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.records.record import Record
from glance_geo.db.api import DataAPI
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations.trash import IsLocal
from glance_geo.rest import policies, schemas
from glance_geo.rest.errors import Refused
from glance_geo.rest.glance_images import GlanceImages, Shown
from glance_geo.rest.policies import Rule
from glance_geo.rest.schemas import Schema

PREFIX = '/v2/geo'
Document = dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Site:
    """The site that answers.

    :ivar known: sites that may have no record yet
    :ivar patient_agent: the same agent, for calls that wait for other sites
    :ivar data_api: None: metadata is in Glance's own database
    """

    name: str
    known: Set[str]
    records: RecordStore
    agent: AgentCalls
    patient_agent: AgentCalls
    data_api: DataAPI | None
    trash_days: float
    is_local: IsLocal


@dataclasses.dataclass(frozen=True)
class Image:
    """An image that the caller may see."""

    shown: Shown
    record: Record

    @property
    def id(self) -> str:
        return self.record.id


@dataclasses.dataclass
class Call:
    """One request, whose query and body fit their schemas.

    :ivar context: Glance's, of the caller
    :ivar enforcer: Glance's kind, with our rules
    :ivar named: what stands in the path for its variable, if it has one
    """

    site: Site
    context: Any
    enforcer: Any
    glance: GlanceImages
    path: str
    named: str
    query: Mapping[str, Any]
    body: Mapping[str, Any]

    # -- who may ----------------------------------------------------------
    def may(self, rule: Rule, shown: Shown | None = None) -> bool:
        """Say whether policy lets the caller do something, to an image."""
        target = (
            {'project_id': self.context.project_id}
            if shown is None
            else {
                **shown,
                'project_id': shown.get('owner'),
                'image_id': shown['id'],
            }
        )
        return bool(self.enforcer.check(self.context, rule.name, target))

    @functools.cached_property
    def sees_details(self) -> bool:
        return self.may(policies.GET_DETAILS)

    def find(self, image: str) -> Image | None:
        """Return an image; None: there is none that the caller may see."""
        shown = self.glance.show(image)
        if shown is None:
            return None
        record = self.site.records.get('image', shown['id'])
        return None if record is None else Image(shown, record)

    def visible(self, image: str) -> Image:
        """Return an image.

        :raises Refused: alike if there is none, and if it is hidden
        """
        found = self.find(image)
        if found is None:
            raise Refused(
                404,
                f'No image {image} is visible to you at site '
                f'{self.site.name}. Check its id and your project; if it was '
                f'just created at another site, try again.',
            )
        return found

    @functools.cached_property
    def image(self) -> Image:
        """The image that the path names; see ``visible``."""
        return self.visible(self.named)

    # -- lists ------------------------------------------------------------
    @property
    def limit(self) -> int:
        return int(self.query.get('limit', schemas.LIMIT))

    @property
    def marker(self) -> str:
        return str(self.query.get('marker', ''))

    def link(self, marker: str | None) -> str | None:
        """Return the path of the page after a marker, if there is one."""
        if marker is None:
            return None
        query = urllib.parse.urlencode({**self.query, 'marker': marker})
        return f'{self.path}?{query}'

    def page(
        self, plural: str, items: Iterable[Document], *by: str
    ) -> Document:
        """Return the page of a list that the query asks for.

        :param by: the keys that order the items, and tell them apart. So a
            marker still counts when its item is gone.
        """

        def key(item: Document) -> str:
            return ' '.join(item[name] or '' for name in by)

        found = heapq.nsmallest(
            self.limit + 1,
            (item for item in items if key(item) > self.marker),
            key,
        )
        last = key(found[-2]) if len(found) > self.limit else None
        return {plural: found[: self.limit], 'next': self.link(last)}


Handler = Callable[[Call], Document]


@dataclasses.dataclass(frozen=True)
class Route:
    """One operation of the API. Its handler's docstring is its text in the API
    reference.

    :ivar path: with ``{image_id}``, the caller must see that image, which is
        the rule's target
    :ivar request: None: it takes no body
    """

    handler: Handler
    method: str
    path: str
    rule: Rule
    response: Schema
    query: Schema
    request: Schema | None

    @property
    def name(self) -> str:
        return self.handler.__name__

    @functools.cached_property
    def pattern(self) -> re.Pattern[str]:
        return re.compile(
            re.sub(r'\{\w+\}', '([A-Za-z0-9_-]{1,255})', self.path)
        )


class Routes(list[Route]):
    """The routes of one module."""

    def add(
        self,
        line: str,
        rule: Rule,
        response: Schema,
        query: Schema | None = None,
        request: Schema | None = None,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator for the handler of a line like ``GET /sites``."""
        method, path = line.split()

        def decorate(handler: Handler) -> Handler:
            self.append(
                Route(
                    handler,
                    method,
                    (PREFIX + path).rstrip('/'),
                    rule,
                    response,
                    query or schemas.some_of(),
                    request,
                )
            )
            return handler

        return decorate
