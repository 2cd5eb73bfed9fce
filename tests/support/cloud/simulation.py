# SPDX-License-Identifier: Apache-2.0
"""Runs all programs of a cloud in simulated time, in the test's thread.

A seed determines the order of all events. Time passes only while the test
waits, so an hour takes seconds. The disks are real.
"""

import contextlib
import datetime
import fcntl
import functools
import itertools
import random
import secrets
import time
import weakref
from concurrent.futures import Executor, Future

from oslo_utils import timeutils
from studylib.clock import Clock, Process

from glance_geo.assembly import agent as assembly
from glance_geo.assembly import encoder
from glance_geo.core.records import codec
from glance_geo.db.records import node_registry
from glance_geo.operations import backups
from glance_geo.replication import agent
from glance_geo.replication.rpc import local_client
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.encoder import run as run_encoder
from glance_geo.store import body, download, stall_limit
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.cloud import environment, network, programs

# A command or request that takes longer than this is taken to hang.
_HANG_SECONDS = 1800
_DECODED_RECORDS = 2048
_SECONDS_PER_BLOCK = 0.06


class _NodeProcess(Process):
    """A process whose wall clock is that of its node."""

    def __init__(self, clock, node):
        super().__init__(clock)
        self.node, self.locked_files = node, weakref.WeakSet()

    skew = property(lambda self: self.node.clock_error, lambda *_: None)

    def end(self):
        """Kill the process, and release its file locks as the kernel would."""
        super().end()
        for file in self.locked_files:
            if not file.closed:
                fcntl.flock(file, fcntl.LOCK_UN)


class _InlineExecutor(Executor):
    """Replaces the threads of an upload or a download."""

    def __init__(self, *arguments, **options):
        pass

    def submit(self, function, /, *arguments):
        return _complete(Future(), lambda: function(*arguments))


def _complete(future, work):
    try:
        future.set_result(work())
    except Exception as error:
        future.set_exception(error)
    return future


def _encode_inline(directory, job, on_start=None):
    """Run the encoder at about its real speed, without a child process."""
    with contextlib.closing(ChunkStore(directory)) as store:
        for output in run_encoder(store, job):
            time.sleep(_SECONDS_PER_BLOCK)
            yield output


def _cached(decode):
    """Decode each stored value once, although all nodes read it many times."""
    cached = functools.lru_cache(_DECODED_RECORDS)(decode)

    def decode_cached(value, stamp=0):
        # Keeping large records would distort the tests of memory use.
        if len(value) > 64 * 1024:
            return decode(value, stamp)
        return cached(bytes(value), stamp).copy()

    return decode_cached


def _utcnow(with_timezone=False):
    now = datetime.datetime.fromtimestamp(time.time(), datetime.UTC)
    return now if with_timezone else now.replace(tzinfo=None)


class Simulation(environment.Environment):
    """The default environment of a cloud.

    :ivar network: counts the bytes between sites, and sets the link speed
    """

    def __init__(self, seed):
        super().__init__()
        self.clock = Clock(seed)
        self.network = network.Network(self.clock, self.cuts)
        self.sleep = self.clock.wait
        self.new_port = itertools.count(9494).__next__
        self._rng = random.Random(seed)
        self._processes = []

    def __enter__(self):
        self.enter_context(self.clock.patch_time())
        self._bind(
            node_registry,
            'BackendNodeRegistry',
            clock=time.monotonic,
            sleep=time.sleep,
        )
        self._bind(backups, 'create', clock=time.time)
        self.patch(codec, 'decode', _cached(codec.decode))
        self.patch(timeutils, 'utcnow', _utcnow)
        self.patch(random, 'random', self._rng.random)
        self.patch(secrets, 'token_bytes', self._rng.randbytes)
        self.patch(Runtime, 'system', self._new_runtime)
        self.patch(body, 'ThreadPoolExecutor', _InlineExecutor)
        self.patch(download, 'ThreadPoolExecutor', _InlineExecutor)
        self.patch(encoder, 'run_in_child', _encode_inline)
        self.patch(stall_limit, 'ThreadPoolExecutor', _InlineExecutor)
        self.patch(
            packs, 'create_locked_file', self._owned(packs.create_locked_file)
        )
        self.patch(agent, 'serve_local', self._serve_local)
        self.patch(agent, 'serve_peers', self._serve_peers)
        self.patch(assembly, 'https_transport', self._new_transport)
        self.patch(
            local_client, 'LocalAgent', network.local_agent_class(self.network)
        )
        return super().__enter__()

    def _bind(self, module, name, **clocks):
        """Replace default arguments that were bound to the real clock."""
        original = getattr(module, name)
        self.patch(module, name, functools.partial(original, **clocks))

    def _owned(self, create):
        """Record which process holds each lock in a chunk store."""

        def create_owned(*arguments, **options):
            file = create(*arguments, **options)
            if isinstance(self.clock.process, _NodeProcess):
                self.clock.process.locked_files.add(file)
            return file

        return create_owned

    def _new_runtime(self):
        return self.clock.runtime(self.clock.process)

    def _serve_local(self, application, path, limits):
        return network.Server(
            self.network.servers, path, programs.current(), application
        )

    def _serve_peers(self, application, *arguments):
        program = programs.current()
        return network.Server(
            self.network.servers,
            program.node.address,
            program,
            environment.observed(program.node, application),
        )

    def _new_transport(self, conf, credentials):
        return network.SimulatedTransport(
            self.network, credentials, conf.glance_geo.peer_timeout
        )

    def new_process(self, node):
        self._processes.append(_NodeProcess(self.clock, node))
        return self._processes[-1]

    def call(self, program, work):
        if program.process.has_ended:
            return work()
        return self.clock.call(
            work, program.process, program.timeout or _HANG_SECONDS
        )

    def background(self, work):
        future = Future()
        self.clock.after(0, lambda: _complete(future, work))
        return future

    def monotonic(self):
        return self.clock.now

    def poll_delays(self):
        return itertools.chain([0.05] * 10, [0.5] * 20, itertools.repeat(5))

    def kill(self, node):
        """End all processes of a node between two steps of their work.

        A kill in the middle of a system call needs a real process; see
        ``tests/functional/store/test_store_kill.py``.
        """
        for process in self._processes:
            if process.node is node:
                process.end()
        self._processes = [p for p in self._processes if not p.has_ended]
        for server in list(self.network.servers.values()):
            if server.program.node is node:
                server.stop()
        if node.agent is not None:
            # The kernel would release the locks of the open write sessions.
            node.agent.transfers.close()

    def shut_down(self, node):
        node.kill()
