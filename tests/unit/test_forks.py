# SPDX-License-Identifier: Apache-2.0
"""A child process knows about files that another thread was opening during the
fork.
"""

import logging
import os
import signal
import threading

from glance_geo import forks, logs
from tests.support.sites.labs import wait


def test_a_fork_waits_for_an_open_in_progress():
    opened, noted = threading.Event(), []

    def open_it():
        with forks.FORK_GUARD:
            opened.set()
            wait(lambda: forks.FORK_GUARD._forking)
            noted.append('it')

    thread = threading.Thread(target=open_it)
    thread.start()
    opened.wait(10)
    child = os.fork()
    if not child:
        with forks.FORK_GUARD:  # not held by a thread of the parent
            os._exit(noted != ['it'])
    assert os.waitpid(child, 0)[1] == 0
    thread.join()


def test_a_hung_open_delays_a_fork_only_until_the_timeout(monkeypatch):
    monkeypatch.setattr(forks, '_WAIT_SECONDS', 0.1)
    with forks.FORK_GUARD:
        child = os.fork()
        if not child:
            os._exit(forks.FORK_GUARD._opening)
    assert os.waitpid(child, 0)[1] == 0


def test_p3_a_process_forked_while_logging_does_not_deadlock():
    incidents = logs.Incidents(logging.getLogger(__name__))
    with incidents._locks.get():  # as if another thread held the lock
        child = os.fork()
        if not child:
            signal.alarm(20)
            incidents.failed('Sync with site rennes', 'refused')
            os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
