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
_CLIENTS_PER_SITE = 2
# The clients use only this many of the newest images, to cause conflicts.
_RECENT_IMAGES = 8
# The longest pause between the requests of one client, at the start.
_PAUSE_SECONDS = 0.3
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
        self._started = time.monotonic()

    def now(self) -> float:
        return round(time.monotonic() - self._started, 6)

    def request(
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
        return _PAUSE_SECONDS * min(10, max(1, len(self.history) / 100) ** 3)

    def _run_client(self, site, endpoint, client, rng, stop):
        user, kind = User(endpoint, _TIMEOUT_SECONDS), 'create'
        while not stop.wait(rng.uniform(0, self._pause)):
            value: str | bytes | None = None
            if kind == 'create':
                image = str(uuid.uuid4())  # Ids can't be used again.
                self.images.append(image)
            else:
                image = rng.choice(self.images[-_RECENT_IMAGES:])
            if kind == 'upload':
                value = rng.randbytes(rng.randrange(20_000, 100_000))
            elif kind in ('set', 'tag'):
                value = f'{client}-{rng.getrandbits(48):x}'
            self.history.append(
                self.request(user, site, kind, image, value, client)
            )
            (kind,) = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))

    @contextlib.contextmanager
    def running(self, endpoints: dict[str, str], seed: int) -> Iterator[None]:
        """Run clients in the background for the duration of the block."""
        stop = threading.Event()
        clients = {
            f'{site}{n}': site
            for site in endpoints
            for n in range(_CLIENTS_PER_SITE)
        }
        with ThreadPoolExecutor(len(clients)) as pool:
            futures = [
                pool.submit(
                    self._run_client,
                    site,
                    endpoints[site],
                    name,
                    random.Random(f'{seed}/{name}'),
                    stop,
                )
                for name, site in clients.items()
            ]
            try:
                yield
            finally:
                stop.set()
        for each in futures:
            each.result()

    def read_final_state(
        self, endpoints: dict[str, str], seconds: float
    ) -> None:
        """Record final reads, once all sites agree or after ``seconds``."""
        end = time.monotonic() + seconds
        users = {site: User(url) for site, url in endpoints.items()}
        for image in self.images:
            while True:
                finals = [
                    self.request(user, site, 'final', image)
                    for site, user in users.items()
                ]
                responses = [(each.outcome, each.shown) for each in finals]
                if (
                    responses.count((OK, finals[0].shown)) == len(responses)
                    or time.monotonic() > end
                ):
                    break
                time.sleep(_PAUSE_SECONDS)
            self.history += finals
