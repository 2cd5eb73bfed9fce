# SPDX-License-Identifier: Apache-2.0
"""``glance-geo-agent``, the daemon that replicates to and from other nodes.

This module reads the configuration, starts the agent, and then waits for
signals.
"""

from __future__ import annotations

import ctypes
import gc
import os
import resource
import selectors
import shlex
import signal
import sys
import warnings
from collections.abc import Iterator

from oslo_config import cfg
from oslo_log import log

from glance_geo.assembly import agent
from glance_geo.cmd import configuration
from glance_geo.conf import options, startup, store_options
from glance_geo.core import errors
from glance_geo.disk import ownership

LOG = log.getLogger(__name__)

_PROGRAM = 'glance-geo-agent'
_DESCRIPTION = (
    'Replicate metadata and image data between this node and the other '
    'sites. SIGTERM and Ctrl-C stop the agent. SIGHUP reloads its '
    'certificates and options.'
)
_MAX_SIGNALS_PER_READ = 4096
_TRIM_SECONDS = 20.0


def _tune_malloc() -> None:
    """Limit glibc's allocator to two arenas, which all threads share.

    The agent's threads allocate and free megabytes in turn. With one arena for
    each thread, every thread retains the memory that it has freed. After a
    large download, the agent used 195 MB more than when idle, and 105 MB more
    with two arenas. The arenas keep the buffers of blocks for reuse, because
    fresh memory costs a page fault for every 4 KiB.
    """
    m_trim_threshold, m_mmap_threshold, m_arena_max = -1, -3, -8
    try:
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(m_arena_max, 2)
        mallopt(m_mmap_threshold, 8 << 20)
        mallopt(m_trim_threshold, 32 << 20)
    except (OSError, AttributeError):
        pass  # The C library is not glibc.


def _trim_heap() -> None:
    """Return the free pages of glibc's heap to the operating system.

    By default, glibc returns only the free end of a heap. One small object
    that outlives a transfer would keep all of the transfer's buffers resident.
    """
    try:
        ctypes.CDLL(None).malloc_trim(0)
    except (OSError, AttributeError):
        pass  # The C library is not glibc.


def _raise_file_limit() -> None:
    """Raise the soft limit on open files to the hard limit.

    Each connection needs a file descriptor.
    """
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def _open_signal_pipe() -> int:
    """Return a file descriptor that yields one byte for each received signal.

    The byte is written immediately, whichever thread the kernel interrupts. A
    Python signal handler would not be safe: it runs only when the main thread
    continues, and that thread may have just started to wait for the handler,
    or may hold a lock that the handler needs.
    """
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    return reader


def _wait_for_signals(signal_pipe: int) -> set[int]:
    """Block until signals arrive, and return their numbers.

    The main thread has no other work, so it trims the heap while it waits.
    """
    with selectors.DefaultSelector() as selector:
        selector.register(signal_pipe, selectors.EVENT_READ)
        while not selector.select(_TRIM_SECONDS):
            _trim_heap()
    return set(os.read(signal_pipe, _MAX_SIGNALS_PER_READ))


def _ignore_signal(number: int, frame: object) -> None:
    """Do nothing, because the signal has already been written to the pipe."""


def main() -> int:
    """Run the agent until SIGTERM or SIGINT, and return the exit status.

    SIGHUP reloads the certificates and the options that can change at run
    time. If the agent cannot start, the process reports the error and exits.
    """
    warnings.filterwarnings('ignore', message=r'\s*Eventlet is deprecated')
    _tune_malloc()
    _raise_file_limit()
    signal_pipe = _open_signal_pipe()
    signal.signal(signal.SIGHUP, _ignore_signal)
    try:
        conf = _read_configuration(sys.argv[1:])
        _refuse_root(conf)
        log.setup(conf, 'glance_geo')
        running_agent = _start(conf)
    except (errors.GeoError, log.LogConfigError, OSError) as error:
        startup.exit_with_error(cfg.CONF, error)
    # A full garbage collection would scan all modules, and pause transfers.
    gc.freeze()
    # Signals that arrive together are handled once.
    while _wait_for_signals(signal_pipe) == {signal.SIGHUP}:
        _reload(conf, running_agent)
    LOG.info('Stopping')
    running_agent.stop()
    return 0


def _reload(conf: cfg.ConfigOpts, running_agent: agent.Agent) -> None:
    running_agent.renew_certificates()
    try:
        agent.reload(conf, running_agent)
    except errors.ConfigurationInvalid as error:
        LOG.error('Reload failed, so the options are unchanged: %s', error)


def _read_configuration(arguments: list[str]) -> cfg.ConfigOpts:
    """Read the configuration, and import Glance's modules only if needed.

    The agent needs those modules only if metadata is stored in Glance's own
    database. Importing them takes a second and 25 MB of memory.

    :raises ConfigurationInvalid: a file is missing or malformed
    """
    conf = configuration.read(
        arguments, _PROGRAM, with_glance=False, description=_DESCRIPTION
    )
    if conf[options.GROUP].metadata_backend == options.SQL:
        conf.clear()  # Glance's modules register command-line options.
        conf = configuration.read(arguments, _PROGRAM)
    return conf


def _list_data_directories(conf: cfg.ConfigOpts) -> Iterator[str]:
    database, store = (
        options.database_file(conf),
        store_options.geo_store(conf),
    )
    if database is not None:
        yield os.path.dirname(database)
    if store is not None and conf[store].geo_store_datadir:
        yield conf[store].geo_store_datadir


def _refuse_root(conf: cfg.ConfigOpts) -> None:
    """Refuse to run as root if another user owns the node's data.

    That user could not use the log file and the sockets that root would
    create.

    :raises SystemExit: with the command that runs the agent as that user
    """
    for directory in _list_data_directories(conf):
        user = ownership.non_root_owner(directory)
        if user is not None:
            command = shlex.join(['runuser', '-u', user, '--', *sys.argv])
            raise SystemExit(
                f'Error: {_PROGRAM} must not run as root, because {directory} '
                f'belongs to {user}: run "{command}"'
            )


def _start(conf: cfg.ConfigOpts) -> agent.Agent:
    """Assemble and start the agent, and return it.

    :raises GeoError, OSError: a component cannot be set up
    """
    # Tornado logs a warning for each failed connection. The agent logs the
    # start and the end of a failure instead.
    log.getLogger('tornado.general').logger.setLevel('ERROR')
    credentials = agent.credentials(conf)
    new_agent = agent.assemble(conf, credentials)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _ignore_signal)
    agent.start(conf, new_agent, credentials)
    return new_agent
