# SPDX-License-Identifier: Apache-2.0
"""Commands show the progress of long operations in the agent."""

import os
import threading

import pytest

from glance_geo.assembly import local
from glance_geo.core import progress_context
from tests.support.sites.terminals import Terminal

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(
    'words, what', [('audit', 'sites'), ('store gc', 'chunks')]
)
def test_a_command_shows_a_progress_bar_while_the_agent_works(
    make_cloud, rng, words, what, monkeypatch
):
    paris, _ = make_cloud('paris', 'rennes')
    paris.images.create(rng.randbytes(600_000))
    agent = local.local_agent(paris.api.program.conf)
    seen, report = threading.Event(), progress_context.report

    def report_and_wait(*step):
        report(*step)
        if agent.call('/command-progress', {}):
            seen.wait(180)

    monkeypatch.setattr(progress_context, 'report', report_and_wait)
    argv = ['glance-geo', f'--config-file={paris.config_file}', *words.split()]
    with Terminal(argv, os.environ) as terminal:
        terminal.expect(rf'{what}: +0%.*<')
        seen.set()
        assert terminal.wait() == 0
    assert not [line for line in terminal.lines() if '%|' in line]
