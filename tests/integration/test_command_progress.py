# SPDX-License-Identifier: Apache-2.0
"""Commands show the progress of long operations in the agent."""

import os
import threading

import pytest

from glance_geo.core import progress_context
from glance_geo.replication.api.listeners import serve_local
from tests.support import agents
from tests.support.terminals import Terminal

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture


@pytest.mark.parametrize(
    'words, what', [('audit', 'sites'), ('store gc', 'chunks')]
)
def test_a_command_shows_a_progress_bar_while_the_agent_works(
    sites, words, what, monkeypatch, tmp_path_factory
):
    directory, seen, report = (
        tmp_path_factory.mktemp('s'),
        threading.Event(),
        progress_context.report,
    )

    def tell_and_wait(*step):
        report(*step)
        if sites[0].agent.local_server._dispatch('/command-progress', {}):
            seen.wait()

    monkeypatch.setattr(progress_context, 'report', tell_and_wait)
    sites[0].create(agents.data_of(600_000))
    conf = directory / 'glance-api.conf'
    conf.write_text(f'[glance_geo]\nagent_socket = {directory}/agent.sock\n')
    serving = serve_local(
        sites[0].agent.local_server, f'{directory}/agent.sock'
    )
    argv = ['glance-geo', '--config-file', str(conf), *words.split()]
    try:
        with Terminal(argv, os.environ) as terminal:
            terminal.expect(rf'{what}: +0%.*<')
            seen.set()
            assert terminal.wait() == 0
    finally:
        seen.set()
        serving.stop()
    assert not [line for line in terminal.lines() if '%|' in line]
