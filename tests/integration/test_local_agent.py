# SPDX-License-Identifier: Apache-2.0
"""What the processes of a node and its agent say to each other."""

import socket
import threading
from types import SimpleNamespace

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.rpc.listeners import serve_local
from glance_geo.replication.rpc.local import LocalAgent, LocalServer


def kinds(kind=errors.GeoError):
    """Every kind of error that this package knows."""
    yield kind
    for each in kind.__subclasses__():
        if each.__module__ == errors.__name__:
            yield from kinds(each)


@pytest.fixture
def node(tmp_path):
    """An agent that raises what it is given, and the way to it."""
    raised = []

    def fail(*_):
        raise raised[-1]

    class Source:
        ensure = fail

    path = str(tmp_path / 'agent.sock')
    serving = serve_local(LocalServer(Source(), fail, fail, fail, fail), path)
    yield LocalAgent(path), raised
    serving.stop()


@pytest.mark.parametrize('kind', kinds(), ids=lambda kind: kind.__name__)
def test_an_error_of_the_agent_arrives_as_what_it_is(node, kind):
    agent, raised = node
    raised.append(kind('for operators', 'for all'))
    with pytest.raises(errors.GeoError) as found:
        agent.call('/status', {})
    assert type(found.value) is kind
    assert (str(found.value), found.value.plain) == (
        'for operators',
        'for all',
    )


@pytest.mark.parametrize('kind', kinds(), ids=lambda kind: kind.__name__)
def test_a_read_meets_only_what_chunk_sources_may_raise(node, kind):
    """Not, say, a chunk that the agent misses: it would be asked for again."""
    agent, raised = node
    raised.append(kind('for operators', 'for all'))
    with pytest.raises(errors.GeoError) as found:
        agent.ensure('i', b'm', [b'c'])
    assert not isinstance(
        found.value,
        errors.ChunkMissing | errors.RecordCorrupt | errors.Unreachable,
    )


def test_an_agent_that_has_no_time_runs_all_the_same(tmp_path):
    path = str(tmp_path / 'agent.sock')
    assert not LocalAgent(path).runs()
    with socket.socket(socket.AF_UNIX) as busy:
        busy.bind(path)
        assert not LocalAgent(path).runs()  # left by one that was killed
        busy.listen(0)
        agents = [LocalAgent(path) for _ in range(2)]
        assert all(agent.runs() for agent in agents)


@pytest.mark.parametrize('has_begun', [True, False])
def test_p2_only_a_read_that_has_begun_waits_for_an_agent_to_start(
    tmp_path, has_begun
):
    class Source:
        ensure = staticmethod(lambda *_: {b'c': b'bytes'})

    path = str(tmp_path / 'agent.sock')
    local = LocalServer(Source(), *[lambda *_: None] * 4)
    agent, serving = LocalAgent(path), []
    # The first call makes the client, which takes long on a busy machine.
    agent.changed()
    starts = threading.Timer(
        0.5, lambda: serving.append(serve_local(local, path))
    )
    starts.start()
    reading = ReadPosition('reader', 5, 9, 1, has_begun)
    try:
        if has_begun:
            found = agent.ensure('i', b'm', [b'c'], reading=reading)
            assert found == {b'c': b'bytes'}
        else:
            with pytest.raises(errors.ImageDataUnavailable, match='agent'):
                agent.ensure('i', b'm', [b'c'], reading=reading)
        # Nobody waits only to tell where he reads.
        reading = reading._replace(has_begun=True)
        with pytest.raises(errors.ImageDataUnavailable):
            LocalAgent(f'{path}.none').ensure('i', b'm', [], reading=reading)
    finally:
        starts.join()
        serving[0].stop()


def test_p2_patience_begins_when_the_agent_ends(tmp_path, monkeypatch):
    """It may have been fetching for minutes by then, over a slow link."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now, sleep=float)
    monkeypatch.setattr('glance_geo.replication.rpc.local.time', clock)

    def call(path, document):
        if not clock.now:
            clock.now = 600
            raise errors.AgentUnavailable('it was killed')
        return {'chunks': {b'c': b'bytes'}}

    agent = LocalAgent(str(tmp_path / 'agent.sock'))
    monkeypatch.setattr(agent, 'call', call)
    reading = ReadPosition('reader', 5, 9, 1, True)
    assert agent.ensure('i', b'm', [b'c'], reading=reading)
