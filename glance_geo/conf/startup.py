# SPDX-License-Identifier: Apache-2.0
"""Terminates a process that cannot start, with a one-line error message."""

import logging
import sys
from typing import NoReturn

from oslo_config import cfg
from oslo_log import log

from glance_geo.disk import ownership

LOG = logging.getLogger(__name__)

# With any other exit status, Gunicorn restarts its workers for ever.
_GUNICORN_CODE = 3
# The same for uWSGI, which stops only if need-app is also set.
_UWSGI_CODE = 22
_COMMAND = 'glance-geo'
"""The name of the command-line tool, and the prefix of all program names."""
CONFIG_CHECK = f'{_COMMAND} config check'
"""The program name under which an invalid configuration can be read."""


def _program(conf: cfg.ConfigOpts) -> str:
    try:
        return conf.prog or ''
    except cfg.NoSuchOptError:
        return ''  # the configuration has not been parsed yet


def is_geo_program(conf: cfg.ConfigOpts) -> bool:
    """Return True if this process is a glance-geo program, such as the
    agent.
    """
    return _program(conf).startswith(_COMMAND)


def is_config_check(conf: cfg.ConfigOpts) -> bool:
    """Return True if ``conf`` is read only to report its problems."""
    return _program(conf) == CONFIG_CHECK


def is_glance_program(conf: cfg.ConfigOpts) -> bool:
    """Return True if this process is a Glance program, such as glance-api, and
    ``conf`` is its parsed global configuration.
    """
    return (
        conf is cfg.CONF and _program(conf) != '' and not is_geo_program(conf)
    )


def _on_console() -> list[bool]:
    """Return, for each root log handler, whether it writes to the console."""
    return [
        getattr(handler, 'stream', None) in (sys.stdout, sys.stderr)
        for handler in logging.getLogger().handlers
    ]


def exit_with_error(conf: cfg.ConfigOpts, error: object) -> NoReturn:
    """Report a fatal startup error in the log and on the console, and exit.

    The exit status stops gunicorn and uWSGI from restarting the worker.

    :param error: the exception or message to report, on one line
    :raises SystemExit: always
    """
    line = f'glance_geo: {" ".join(str(error).split())}'
    if _program(conf) != _COMMAND and all(_on_console()):
        # Glance reads its configuration before it sets up logging, so set it
        # up here. The command-line tool is excluded: its user sees the
        # console, and may be root, who must not create a service's log file.
        try:
            log.setup(conf, 'glance')
            for handler in logging.getLogger().handlers:
                if isinstance(handler, logging.FileHandler):
                    ownership.inherit_owner(handler.baseFilename)
        except (log.LogConfigError, cfg.Error, OSError):
            pass  # fall back to standard error
    console = _on_console()
    if not all(console):
        LOG.critical(line)
    if all(console) or not any(console):
        print(line, file=sys.stderr, flush=True)
    raise SystemExit(_UWSGI_CODE if 'uwsgi' in sys.modules else _GUNICORN_CODE)
