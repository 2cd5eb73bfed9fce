# SPDX-License-Identifier: Apache-2.0
"""Continuous client traffic for a lab."""

import random
import threading


class Traffic:
    """A client that continuously uploads, updates and deletes images.

    It also downloads the images that other clients have uploaded.
    """

    def __init__(self, client, shared):
        self.client = client
        self.done = 0
        self.failed = []
        self._shared = shared
        self._stop = False
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def stop(self):
        self._stop = True
        self._thread.join()

    def _run(self):
        rng = random.Random(self.client.site)
        while not self._stop:
            try:
                self._once(rng)
            except BaseException as error:
                self.failed.append(f'{self.client.site}: {error!r}')
                return
            self.done += 1

    def _once(self, rng):
        data = rng.randbytes(50_000)
        image = self.client.create(data=data)
        if self.done % 2:
            assert self.client.delete(image).status_code == 204
        else:
            self.client.set(image, name='changed')
            self._shared.append((image, data))
        image, data = rng.choice(self._shared)
        self.client.wait_active(image)
        answer = self.client.read(image)
        assert (answer.status_code, answer.content) == (200, data)
