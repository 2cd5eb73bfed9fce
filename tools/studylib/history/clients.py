# SPDX-License-Identifier: Apache-2.0
"""Clients at all sites that share a few images and record each request."""

import contextlib
import json
import random
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx

from studylib.history.events import OK, REFUSED, UNKNOWN, Event
from studylib.users import User, checksum

_WEIGHTS = {
    'create': 2,
    'upload': 4,
    'set': 5,
    'tag': 3,
    'show': 5,
    'download': 2,
    'delete': 0.5,
}
_PER_SITE = 2
_RECENT = 8
_PAUSE = 0.3
_TIMEOUT_SECONDS = 10.0


def _shown(image: dict | None) -> dict | None:
    if image is None:
        return None
    conflicts = json.loads(image.get('os_geo_conflicts', '{}'))
    others = {conflict['value'] for conflict in conflicts.get('note', ())}
    notes = [image.get('note'), *sorted(others - {None})]
    return {
        'status': image['status'],
        'checksum': image['checksum'],
        'tags': sorted(image['tags']),
        'notes': [note for note in dict.fromkeys(notes) if note],
    }


class Recorder:
    """Sends and records requests. Thread-safe.

    :ivar history: the events, in the order of their responses
    :ivar images: ids of all images that a client tried to create
    """

    def __init__(self):
        self.history: list[Event] = []
        self.images: list[str] = []
        self._zero = time.monotonic()

    def now(self) -> float:
        return round(time.monotonic() - self._zero, 6)

    def ask(
        self, user: User, site, kind, image, value=None, client=''
    ) -> Event:
        """Send a request; return its event without adding it to the history.

        :param value: a string, or the data of an upload
        """
        calls = {
            'create': lambda: user.create(id=image),
            'upload': lambda: user.upload(image, value),
            'set': lambda: user.set(image, 'note', value),
            'tag': lambda: user.tag(image, value),
            'delete': lambda: user.delete(image),
            'download': lambda: user.download(image),
        }
        began, outcome, shown = self.now(), OK, None
        try:
            if kind not in calls:
                shown = _shown(user.show(image))
            elif (answer := calls[kind]()) and kind == 'download':
                value = answer
        except httpx.HTTPStatusError as error:
            outcome = REFUSED if error.response.is_client_error else UNKNOWN
        except httpx.ConnectError:
            outcome = REFUSED  # Nothing was sent.
        except httpx.HTTPError:
            outcome = UNKNOWN
        if isinstance(value, bytes):
            value = checksum(value)
        return Event(
            kind, site, image, began, self.now(), outcome, value, shown, client
        )

    @property
    def _pause(self) -> float:
        """The maximum pause between requests, which grows during a long fault.

        Otherwise a site that restarts on a small machine would never catch up.
        """
        return _PAUSE * min(10, max(1, len(self.history) / 100) ** 3)

    def _work(self, site, endpoint, client, rng, over):
        user, kind = User(endpoint, _TIMEOUT_SECONDS), 'create'
        while not over.wait(rng.uniform(0, self._pause)):
            value: str | bytes | None = None
            if kind == 'create':
                image = str(uuid.uuid4())  # Ids can't be used again.
                self.images.append(image)
            else:
                image = rng.choice(self.images[-_RECENT:])
            if kind == 'upload':
                value = rng.randbytes(rng.randrange(20_000, 100_000))
            elif kind in ('set', 'tag'):
                value = f'{client}-{rng.getrandbits(48):x}'
            self.history.append(
                self.ask(user, site, kind, image, value, client)
            )
            (kind,) = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))

    @contextlib.contextmanager
    def at_work(self, endpoints: dict[str, str], seed: int) -> Iterator[None]:
        """Run clients in the background for the duration of the block."""
        over = threading.Event()
        clients = {
            f'{site}{n}': site for site in endpoints for n in range(_PER_SITE)
        }
        with ThreadPoolExecutor(len(clients)) as pool:
            working = [
                pool.submit(
                    self._work,
                    site,
                    endpoints[site],
                    name,
                    random.Random(f'{seed}/{name}'),
                    over,
                )
                for name, site in clients.items()
            ]
            try:
                yield
            finally:
                over.set()
        for each in working:
            each.result()

    def look_at_last(self, endpoints: dict[str, str], seconds: float) -> None:
        """Record final reads, once all sites agree or after ``seconds``."""
        end = time.monotonic() + seconds
        users = {site: User(its) for site, its in endpoints.items()}
        for image in self.images:
            while True:
                finals = [
                    self.ask(user, site, 'final', image)
                    for site, user in users.items()
                ]
                responses = [(its.outcome, its.shown) for its in finals]
                if (
                    responses.count((OK, finals[0].shown)) == len(responses)
                    or time.monotonic() > end
                ):
                    break
                time.sleep(_PAUSE)
            self.history += finals
