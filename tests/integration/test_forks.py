# SPDX-License-Identifier: Apache-2.0
"""What another thread opens in the moment of a fork is known to the child."""

import logging
import os
import signal
import threading

from glance_geo import forks, logs
from tests.support.labs import wait


def test_a_fork_waits_for_what_is_being_opened():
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
        with forks.FORK_GUARD:  # is not held by who is not there
            os._exit(noted != ['it'])
    assert os.waitpid(child, 0)[1] == 0
    thread.join()


def test_what_hangs_while_it_is_opened_holds_up_a_fork_only_so_long(
    monkeypatch,
):
    monkeypatch.setattr(forks, '_WAIT_SECONDS', 0.1)
    with forks.FORK_GUARD:
        child = os.fork()
        if not child:
            os._exit(forks.FORK_GUARD._opening)
    assert os.waitpid(child, 0)[1] == 0


def test_p3_a_process_that_is_forked_while_it_logs_goes_on():
    incidents = logs.Incidents(logging.getLogger(__name__))
    with incidents._locks.get():  # as another thread does just then
        child = os.fork()
        if not child:
            signal.alarm(20)
            incidents.failed('Sync with site rennes', 'refused')
            os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
