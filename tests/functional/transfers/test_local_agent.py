# SPDX-License-Identifier: Apache-2.0
"""Calls from the processes of a node to its agent."""

import functools
import os
import socket
import time
from types import SimpleNamespace

import pytest
import webob

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.api.listeners import serve_local
from glance_geo.replication.api.local_server import LocalServer, fetch
from glance_geo.replication.rpc import framing, local_messages
from glance_geo.replication.rpc.local_client import ERROR_HEADER, LocalAgent


def error_classes(kind=errors.GeoError):
    """Yield every error class of this package."""
    yield kind
    for subclass in kind.__subclasses__():
        if subclass.__module__ == errors.__name__:
            yield from error_classes(subclass)


@pytest.fixture
def node(tmp_path):
    """A client of an agent that raises the last error in a list, and the
    list.
    """
    raised = []

    def fail(*_):
        raise raised[-1]

    path = str(tmp_path / 'agent.sock')
    serving = serve_local(
        LocalServer(
            [local_messages.FETCH.bind(fail), local_messages.STATUS.bind(fail)]
        ),
        path,
    )
    yield LocalAgent(path), raised
    serving.stop()


def test_an_agent_error_keeps_its_type_and_messages(node):
    agent, raised = node
    for kind in error_classes():
        raised.append(kind('for operators', 'for all'))
        with pytest.raises(kind, match='^for operators$') as caught:
            agent.call('/status', {})
        assert (caught.type, caught.value.plain) == (kind, 'for all')


def test_a_read_raises_only_chunk_source_errors(node):
    """For example, ChunkMissing would make the reader repeat the request."""
    agent, raised = node
    others = errors.ChunkMissing, errors.RecordCorrupt, errors.Unreachable
    for kind in error_classes():
        raised.append(kind('for operators', 'for all'))
        with pytest.raises(errors.GeoError) as caught:
            agent.ensure('i', b'm', [b'c'])
        assert not isinstance(caught.value, others), kind


@pytest.mark.parametrize(
    'body, reason',
    [
        (b'\xc1', 'cannot parse'),
        (framing.pack([]), 'Expected `object`'),
        (framing.pack({'image': 'i'}), 'missing required field `manifest`'),
    ],
)
def test_a_malformed_request_is_explained(body, reason):
    server = LocalServer([local_messages.FETCH.bind(None)])
    request = webob.Request.blank('/fetch', method='POST', body=body)
    response = request.get_response(server)
    assert response.headers[ERROR_HEADER] == 'PeerMisbehaved'
    assert reason in framing.unpack(response.body)[0]


def test_a_busy_agent_counts_as_running(tmp_path):
    path = str(tmp_path / 'agent.sock')
    assert not LocalAgent(path).runs()
    with socket.socket(socket.AF_UNIX) as busy:
        busy.bind(path)
        assert not LocalAgent(path).runs()  # socket of a killed agent
        busy.listen(0)
        agents = [LocalAgent(path) for _ in range(2)]
        assert all(agent.runs() for agent in agents)


@pytest.mark.parametrize('has_begun', [True, False])
def test_p2_only_a_read_that_has_begun_waits_for_an_agent_that_never_ran(
    tmp_path, has_begun, monkeypatch
):
    class Source:
        ensure = staticmethod(lambda *_: {b'c': b'bytes'})

    path = str(tmp_path / 'agent.sock')
    local = LocalServer(
        [local_messages.FETCH.bind(functools.partial(fetch, Source()))]
    )
    agent, serving = LocalAgent(path), []
    # The agent starts when the client first waits for it.
    clock = SimpleNamespace(
        monotonic=time.monotonic,
        sleep=lambda _: serving.append(serve_local(local, path)),
    )
    monkeypatch.setattr('glance_geo.replication.rpc.local_client.time', clock)
    reading = ReadPosition('reader', 5, 9, 1, has_begun)
    try:
        if has_begun:
            chunks = agent.ensure('i', b'm', [b'c'], reading=reading)
            assert chunks == {b'c': b'bytes'}
        else:
            with pytest.raises(errors.ImageDataUnavailable, match='agent'):
                agent.ensure('i', b'm', [b'c'], reading=reading)
        # A call that only reports the read position never waits.
        reading = reading._replace(has_begun=True)
        with pytest.raises(errors.ImageDataUnavailable):
            LocalAgent(f'{path}.none').ensure('i', b'm', [], reading=reading)
        assert len(serving) == has_begun
    finally:
        for server in serving:
            server.stop()


def test_p2_the_timeout_starts_when_the_agent_exits(tmp_path, monkeypatch):
    """By then, the agent may have been fetching for minutes over a slow
    link.
    """
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now, sleep=float)
    monkeypatch.setattr('glance_geo.replication.rpc.local_client.time', clock)

    def call(path, message):
        if not clock.now:
            clock.now = 600
            raise errors.AgentUnavailable('it was killed')
        return {'chunks': {b'c': b'bytes'}}

    agent = LocalAgent(str(tmp_path / 'agent.sock'))
    monkeypatch.setattr(agent, 'call', call)
    reading = ReadPosition('reader', 5, 9, 1, True)
    assert agent.ensure('i', b'm', [b'c'], reading=reading)


def test_p3_a_catch_up_ends_if_the_agent_is_absent_or_hangs(tmp_path):
    path = str(tmp_path / 'agent.sock')
    agent = LocalAgent(path, catch_up_timeout=0.1)
    agent.catch_up(pytest.fail)
    with socket.socket(socket.AF_UNIX) as hanging:
        hanging.bind(path)
        hanging.listen()
        agent.catch_up(pytest.fail)


def test_a_new_read_waits_once_for_each_outage_of_the_agent(
    tmp_path, simulation
):
    path = str(tmp_path / 'agent.sock')
    agent = LocalAgent(path, stall_timeout=5)
    reading = ReadPosition('reader', 0, 9, 1, has_begun=False)

    def seconds_to_fail():
        started = simulation.now
        with simulation.ticking(), pytest.raises(errors.ImageDataUnavailable):
            agent.ensure('i', b'm', [b'c'], reading=reading)
        return simulation.now - started

    assert seconds_to_fail() == 0
    with socket.socket(socket.AF_UNIX) as stopped:
        stopped.bind(path)
    for agent_started_at in (1, 2):
        os.utime(path, (agent_started_at, agent_started_at))
        assert [seconds_to_fail(), seconds_to_fail()] == [5, 0]
