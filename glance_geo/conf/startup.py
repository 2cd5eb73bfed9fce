# SPDX-License-Identifier: Apache-2.0
"""Ending a process that can't serve, with one line where people look."""

import logging
import sys
from typing import NoReturn

from oslo_config import cfg
from oslo_log import log

from glance_geo.disk import ownership

LOG = logging.getLogger(__name__)

# With another code servers start their workers again and again. uWSGI does so
# with this one too, unless told that it needs its application (need-app).
_GUNICORN_CODE, _UWSGI_CODE = 3, 22
_COMMAND = 'glance-geo'
"""Our command, and what the names of our other programs begin with."""


def _program(conf: cfg.ConfigOpts) -> str:
    try:
        return conf.prog or ''
    except cfg.NoSuchOptError:
        return ''  # nothing was read yet


def is_ours(conf: cfg.ConfigOpts) -> bool:
    """Say whether this is a process of ours, which began with our program."""
    return _program(conf).startswith(_COMMAND)


def is_glances(conf: cfg.ConfigOpts) -> bool:
    """Say whether this is a process of Glance's that was started with a
    configuration."""
    return conf is cfg.CONF and _program(conf) != '' and not is_ours(conf)


def _on_console() -> list[bool]:
    """Say of each handler of the log whether it writes where people look."""
    return [
        getattr(each, 'stream', None) in (sys.stdout, sys.stderr)
        for each in logging.getLogger().handlers
    ]


def end(conf: cfg.ConfigOpts, error: object) -> NoReturn:
    """End this process, saying why in its log and on its standard error, once.

    :param error: what can't be set up, and what to do
    :raises SystemExit: always
    """
    line = f'glance_geo: {" ".join(str(error).split())}'
    if _program(conf) != _COMMAND and all(_on_console()):
        # Glance reads its configuration before it begins to log. Who runs a
        # command looks at it, and may be root, whose log is no service's.
        try:
            log.setup(conf, 'glance')
            for each in logging.getLogger().handlers:
                if isinstance(each, logging.FileHandler):
                    ownership.inherit_owner(each.baseFilename)
        except (log.LogConfigError, cfg.Error, OSError):
            pass  # there is no log but standard error
    console = _on_console()
    if not all(console):
        LOG.critical(line)
    if all(console) or not any(console):
        print(line, file=sys.stderr, flush=True)
    raise SystemExit(_UWSGI_CODE if 'uwsgi' in sys.modules else _GUNICORN_CODE)
