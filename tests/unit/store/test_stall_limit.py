# SPDX-License-Identifier: Apache-2.0
"""Only a few downloads of a process may wait for a dead link."""

import collections
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed
from itertools import islice

import pytest

from glance_geo.core import errors
from glance_geo.core.transfer.silence import Silence
from glance_geo.store import stall_limit
from glance_geo.store.stall_limit import StallLimit

# The downloads that may stall at a time.
LIMIT = 4
DOWNLOADS = 12
# Seconds.
DEADLINE = 60


class Link:
    """A link whose data arrives when the test says so."""

    def __init__(self):
        self.limit, self.arrived = StallLimit(LIMIT), threading.Event()

    def fetch(self):
        assert self.arrived.wait(DEADLINE)
        return b'data'

    def call(self, is_stalled):
        return self.limit.call(self.fetch, is_stalled)

    def stream(self, is_stalled):
        pieces = (read() for read in (bytes, self.fetch))
        return b''.join(self.limit.stream(pieces, is_stalled))


@pytest.fixture
def link(monkeypatch):
    monkeypatch.setattr(stall_limit, '_POLL_SECONDS', 0.005)
    return Link()


@pytest.fixture
def start(link):
    with ThreadPoolExecutor(DOWNLOADS) as pool:
        yield lambda *call: [pool.submit(*call) for _ in range(DOWNLOADS)]
        link.arrived.set()


@pytest.mark.parametrize('read', [Link.call, Link.stream])
def test_p3_only_surplus_downloads_fail_on_a_dead_link(link, start, read):
    downloads = as_completed(start(read, link, lambda: True), DEADLINE)
    for failed in islice(downloads, DOWNLOADS - LIMIT):
        assert isinstance(failed.exception(), errors.ImageDataUnavailable)
    with pytest.raises(errors.ImageDataUnavailable):
        link.limit.call(pytest.fail, lambda: True)
    assert link.limit.call(lambda: b'other site', lambda: False)
    link.arrived.set()
    assert [download.result() for download in downloads] == [b'data'] * LIMIT
    assert read(link, lambda: True) == b'data'


@pytest.mark.parametrize('read', [Link.call, Link.stream])
def test_no_download_fails_on_a_slow_link(link, start, read):
    checks, lock = collections.Counter(), threading.Lock()

    def is_stalled():
        with lock:
            checks[threading.get_ident()] += 1
            if len(checks) == DOWNLOADS and min(checks.values()) > 1:
                link.arrived.set()
        return False

    assert all(d.result() == b'data' for d in start(read, link, is_stalled))


def test_silence_counts_only_while_it_is_observed():
    silence = Silence()
    observations = [(7, 0), (7, 2), (8, 3), (8, 6), (8, 60), (8, 61)]
    seconds = [silence.observe(*each) for each in observations]
    assert seconds == [0, 2, 0, 3, 0, 1]
