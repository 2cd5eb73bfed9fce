# SPDX-License-Identifier: Apache-2.0
"""Route definitions, and the request object that API handlers receive."""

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
from glance_geo.rest.errors import ApiError
from glance_geo.rest.glance_images import GlanceImages, ImageDocument
from glance_geo.rest.policies import Rule
from glance_geo.rest.schemas import Schema

PREFIX = '/v2/geo'
Document = dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Site:
    """The local site's services, as used by the ``/v2/geo`` request handlers.

    :ivar known: names of configured sites, which may have no site record yet
    :ivar data_api: None if the metadata is in Glance's own database
    """

    name: str
    known: Set[str]
    records: RecordStore
    agent: AgentCalls
    data_api: DataAPI | None
    is_local: IsLocal


@dataclasses.dataclass(frozen=True)
class Image:
    """An image that is visible to the API caller.

    :ivar document: the image as Glance's API returns it to the caller
    :ivar record: the stored metadata record
    """

    document: ImageDocument
    record: Record

    @property
    def id(self) -> str:
        """The ID of the image."""
        return self.record.id


@dataclasses.dataclass
class Call:
    """A ``/v2/geo`` request whose query and body have passed schema
    validation.

    :ivar context: Glance's request context, which identifies the caller
    :ivar enforcer: the policy enforcer, with the ``geo:*`` rules registered
    :ivar path_argument: the value of the URL path's variable, such as an image
        ID, or an empty string
    """

    site: Site
    context: Any
    enforcer: Any
    glance: GlanceImages
    path: str
    path_argument: str
    query: Mapping[str, Any]
    body: Mapping[str, Any]

    # -- authorization ----------------------------------------------------
    def is_allowed(
        self, rule: Rule, document: ImageDocument | None = None
    ) -> bool:
        """Return True if an oslo.policy rule authorizes the API caller.

        :param document: the Glance image that is the rule's target; by default
            the target is the caller's project
        """
        target = (
            {'project_id': self.context.project_id}
            if document is None
            else {
                **document,
                'project_id': document.get('owner'),
                'image_id': document['id'],
            }
        )
        return bool(self.enforcer.check(self.context, rule.name, target))

    def is_allowed_for_all_projects(self, rule: Rule) -> bool:
        """Return True if a rule authorizes the caller for any owner."""
        return self.is_allowed(rule, {'id': '*', 'owner': '*'})

    def require(self, rule: Rule, document: ImageDocument | None) -> None:
        """Raise ``ApiError`` (HTTP 403) unless ``is_allowed``."""
        if not self.is_allowed(rule, document):
            raise ApiError(
                403,
                f'The policy rule {rule.name} does not allow this '
                'request. Check your project and roles, or ask an '
                'administrator.',
            )

    @functools.cached_property
    def sees_details(self) -> bool:
        """Whether the caller may see node names and internal error
        messages.
        """
        return self.is_allowed(policies.GET_DETAILS)

    def find(self, image: str) -> Image | None:
        """Return an image by ID, or None if missing or hidden from the
        caller.
        """
        document = self.glance.show(image)
        if document is None:
            return None
        record = self.site.records.get('image', document['id'])
        return None if record is None else Image(document, record)

    def visible(self, image: str) -> Image:
        """Return an image by ID, provided that it is visible to the API
        caller.

        :raises ApiError: HTTP 404, for both a missing and a hidden image
        """
        result = self.find(image)
        if result is None:
            raise ApiError(
                404,
                f'No image {image} is visible to you at site '
                f'{self.site.name}. Check the image ID and your project. If '
                'the image was just created at another site, try again.',
            )
        return result

    @functools.cached_property
    def image(self) -> Image:
        """The image named in the URL path; raises HTTP 404 if it is not
        visible.
        """
        return self.visible(self.path_argument)

    # -- pagination -------------------------------------------------------
    @property
    def limit(self) -> int:
        """The requested maximum number of items per page."""
        return int(self.query.get('limit', schemas.LIMIT))

    @property
    def marker(self) -> str:
        """The pagination marker of the request; empty for the first page."""
        return str(self.query.get('marker', ''))

    def _link(self, marker: str | None) -> str | None:
        """Build the ``next`` link of a paginated API response.

        :param marker: identifies the last item of the current page; None if
            there are no more pages
        :returns: this request's path and query with the new marker, or None if
            there are no more pages
        """
        if marker is None:
            return None
        query = urllib.parse.urlencode({**self.query, 'marker': marker})
        return f'{self.path}?{query}'

    def page(
        self, plural: str, items: Iterable[Document], *by: str
    ) -> Document:
        """Sort items and return the page that ``limit`` and ``marker`` select.

        :param plural: the JSON key under which the items are returned
        :param by: the item keys that form a unique sort key. The marker is
            such a key, so it stays valid after its item is deleted.
        :returns: the items, and ``next``, the path of the next page or None
        """

        def key(item: Document) -> str:
            return ' '.join(item[name] or '' for name in by)

        selected = heapq.nsmallest(
            self.limit + 1,
            (item for item in items if key(item) > self.marker),
            key,
        )
        last = key(selected[-2]) if len(selected) > self.limit else None
        return {plural: selected[: self.limit], 'next': self._link(last)}


Handler = Callable[[Call], Document]


@dataclasses.dataclass(frozen=True)
class Route:
    """An API operation: its HTTP method, path, policy rule, schemas and
    handler.

    The handler's docstring is published in the API reference.

    :ivar path: if it contains ``{image_id}``, that image must be visible to
        the caller and is the target of the policy rule
    :ivar request: schema of the request body, or None if there is no body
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
        """The name of the API operation, which is that of its handler
        function.
        """
        return self.handler.__name__

    @functools.cached_property
    def pattern(self) -> re.Pattern[str]:
        """The regular expression that matches the path and captures its
        variable.
        """
        return re.compile(
            re.sub(r'\{\w+\}', '([A-Za-z0-9_-]{1,255})', self.path)
        )


class Routes(list[Route]):
    """A list of API routes, with a decorator that registers handlers."""

    def add(
        self,
        line: str,
        rule: Rule,
        response: Schema,
        query: Schema | None = None,
        request: Schema | None = None,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that registers a function as an API request
        handler.

        :param line: HTTP method and path below ``/v2/geo``, such as ``GET
            /sites``
        :param rule: the policy rule that authorizes the request
        :param response: JSON schema of the response
        :param query: JSON schema of the query parameters; by default none are
            allowed
        :param request: JSON schema of the request body, if there is one
        """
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
