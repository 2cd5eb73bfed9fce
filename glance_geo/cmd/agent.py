# SPDX-License-Identifier: Apache-2.0
"""``glance-geo-agent``: run the agent of this node until told to stop."""

from __future__ import annotations

import ctypes
import os
import resource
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
    'Exchange metadata and image data with the other sites. SIGTERM and '
    'Ctrl-C stop it; SIGHUP reloads certificates and options.'
)
_SIGNALS = 4096


def _keep_memory_small() -> None:
    """Let the C library's threads share two heaps instead of one each.

    The agent's threads take and free megabytes in turn: with a heap per
    thread what they freed stays with each of them (measured: 195 MB above
    idle after a large fetch, 105 with two heaps).
    """
    m_arena_max = -8
    try:
        ctypes.CDLL(None).mallopt(m_arena_max, 2)
    except (OSError, AttributeError):
        pass  # not the GNU C library


def _raise_file_limit() -> None:
    """Take as many file descriptors as this process may have: each
    connection needs one."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def _signals() -> int:
    """Return a file from which each signal that comes is read, as one byte.

    It is written at once, whichever thread the system interrupts. A handler in
    Python waits for the main thread to go on, and that may just have begun to
    wait for the handler, or hold the lock that the handler takes.
    """
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    return reader


def _noted(number: int, frame: object) -> None:
    """Do nothing: the signal is in the file already."""


def main() -> int:
    """Run the agent; SIGTERM and SIGINT end it cleanly, SIGHUP makes it take
    new certificates, and the options that may change."""
    warnings.filterwarnings('ignore', message=r'\s*Eventlet is deprecated')
    _keep_memory_small()
    _raise_file_limit()
    told = _signals()
    signal.signal(signal.SIGHUP, _noted)
    try:
        conf = _configuration(sys.argv[1:])
        _refuse_root(conf)
        log.setup(conf, 'glance_geo')
        running = _start(conf)
    except (errors.GeoError, log.LogConfigError, OSError) as error:
        startup.end(cfg.CONF, error)
    # Signals that came together are one.
    while set(os.read(told, _SIGNALS)) == {signal.SIGHUP}:
        _reload(conf, running)
    LOG.info('Stopping')
    running.stop()
    return 0


def _reload(conf: cfg.ConfigOpts, running: agent.Agent) -> None:
    running.renew_certificates()
    try:
        agent.reload(conf, running)
    except errors.ConfigurationInvalid as error:
        LOG.error('The options stay as they were: %s', error)


def _configuration(arguments: list[str]) -> cfg.ConfigOpts:
    """Read the configuration; load what is below Glance's data API only where
    metadata is in Glance's own database. It takes a second, and 25 MB that an
    agent would keep.

    :raises ConfigurationInvalid: a file is missing or malformed
    """
    conf = configuration.read(
        arguments, _PROGRAM, with_glance=False, description=_DESCRIPTION
    )
    if conf[options.GROUP].metadata_backend == options.SQL:
        conf.clear()  # those modules register options of the command line
        conf = configuration.read(arguments, _PROGRAM)
    return conf


def _data_folders(conf: cfg.ConfigOpts) -> Iterator[str]:
    database, store = (
        options.database_file(conf),
        store_options.geo_store(conf),
    )
    if database is not None:
        yield os.path.dirname(database)
    if store is not None and conf[store].geo_store_datadir:
        yield conf[store].geo_store_datadir


def _refuse_root(conf: cfg.ConfigOpts) -> None:
    """Refuse to run as root where the data is another user's, who could use
    neither the log nor the sockets that root would make.

    :raises SystemExit: with the command to type
    """
    for folder in _data_folders(conf):
        user = ownership.other_user(folder)
        if user is not None:
            command = shlex.join(['runuser', '-u', user, '--', *sys.argv])
            raise SystemExit(
                f'{_PROGRAM}: {folder} belongs to {user}, and this is '
                f'root: run "{command}"'
            )


def _start(conf: cfg.ConfigOpts) -> agent.Agent:
    """Return the agent, which runs.

    :raises GeoError, OSError: naming what can't be set up
    """
    # Tornado logs a line for each connection. Our own lines tell when
    # trouble begins and ends.
    log.getLogger('tornado.general').logger.setLevel('ERROR')
    shows = agent.credentials(conf)
    made = agent.assemble(conf, shows)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _noted)
    agent.start(conf, made, shows)
    return made
