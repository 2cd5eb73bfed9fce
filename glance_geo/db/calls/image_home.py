# SPDX-License-Identifier: Apache-2.0
"""Bits of a queued image are put at one site only: its home.

Another site asks the home first, which gives the image up to it.
"""

import logging
from collections.abc import Callable
from typing import Any

from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.records.families import OWN
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import FILLING, shown

LOG = logging.getLogger(__name__)

# Moves out of ``queued`` that put bits at this site: the home's to make.
BINDING = (*FILLING, 'active')


class _HomeElsewhere(Exception):
    """Another site is the home of the queued image."""


def _of_users(record: Record | None) -> dict[str, Any]:
    """Return what users see of an image at each site, but for where its home
    is."""
    return (
        {}
        if record is None
        else {
            name: value
            for name, value in shown(record).items()
            if name not in ('home', 'updated_at') and not OWN.has(name)
        }
    )


class HomeClaims:
    """Updates of images which need this site to be the image's home.

    :param update: changes an image's record: ``Calls._update_image``
    """

    def __init__(
        self,
        site: str,
        node_agent: NodeAgent,
        update: Callable[[str, Callable[[Any], Any]], Any],
    ):
        self._site = site
        self._node_agent = node_agent
        self._update = update

    def _elsewhere(self, record: Record) -> tuple[str | None, str | None]:
        """Return an image's home and the state of its data there; None for
        both unless that is another site."""
        values = shown(record)
        home = values.get('home')
        if home in (None, self._site):
            return None, None
        return home, (values.get('data') or {}).get('status')

    def check(self, record: Record) -> None:
        """Let bits be put at this site only once it is the image's home.

        :raises _HomeElsewhere: another site must agree first
        """
        home, status = self._elsewhere(record)
        if status == 'queued':
            raise _HomeElsewhere(home)

    def check_unfilled(self, record: Record) -> None:
        """Let a caller that has read a queued image bind it, unless another
        site has begun to since.

        :raises InvalidImageStatusTransition: naming that site
        """
        home, status = self._elsewhere(record)
        if status in BINDING:
            raise exception.InvalidImageStatusTransition(
                f'Image {record.id} is {status} at site {home}, and site '
                f'{self._site} heard of it only now: it takes no other data.'
            )

    def check_lock(self, record: Record) -> None:
        """Let an import lock an image here, unless its bits are on their way
        at another site: staged there, nobody else can import them.

        :raises InvalidImageStatusTransition: (409) naming that site
        :raises _HomeElsewhere: see ``check``
        """
        self.check(record)
        home, status = self._elsewhere(record)
        if status in FILLING:
            raise exception.InvalidImageStatusTransition(
                f'Image {record.id} is {status} at site {home}, which has its '
                f'data: import it there. Or delete it, and create it anew.'
            )

    def update(
        self, image_id: str, change: Callable[[Any], Any], whole: bool = False
    ) -> Any:
        """Update an image; where its home must agree first, ask it to.

        :param whole: the caller writes all that it has read of the image
        :raises InvalidImageStatusTransition: (409) the home is cut off; or it
            had changes of which the caller knows nothing; or another site
            asked for the image at the same time
        """
        claimed = False
        known: dict[str, Any] = {}

        def read(present: Any) -> Any:
            seen = _of_users(present)
            if claimed and whole and seen != known:
                raise exception.InvalidImageStatusTransition(
                    f'Image {image_id} was changed at site {home}, and site '
                    f'{self._site} heard of it only now: look at the '
                    f'image, and try again.'
                )
            known.update(seen)
            return change(present)

        try:
            return self._update(image_id, read)
        except _HomeElsewhere as elsewhere:
            home = elsewhere.args[0]
        self._claim(image_id, home)
        claimed = True
        try:
            return self._update(image_id, read)
        except _HomeElsewhere as elsewhere:
            # Until this write the image is queued, so the agent hands it to
            # any site that asks.
            raise exception.InvalidImageStatusTransition(
                f'Site {elsewhere.args[0]} began to give image {image_id} its '
                f'data at the same time as site {self._site}: look at the '
                f'image, and try again if it is still queued.'
            ) from None

    def _claim(self, image_id: str, home: str) -> None:
        """Have an image's home hand it over to this site.

        :raises InvalidImageStatusTransition: (409) it does not
        """
        try:
            self._node_agent.claim_home(image_id)
        except (errors.HomeUnreachable, errors.PeerRefused) as error:
            LOG.warning('Image %s: %s', image_id, error)
            says = (
                'does not'
                if isinstance(error, errors.PeerRefused)
                else 'can not be asked now'
            )
            raise exception.InvalidImageStatusTransition(
                f'Image {image_id} was created at site {home}, which must '
                f'agree before it is given data at site '
                f'{self._site}, and {says}. Do it at {home}, or try '
                f'again later.'
            ) from error
