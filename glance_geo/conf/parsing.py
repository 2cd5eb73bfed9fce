# SPDX-License-Identifier: Apache-2.0
"""Inspects a parsed glance-api.conf: its option values and source files."""

from __future__ import annotations

import glob
import os
from collections.abc import Mapping
from typing import Any

from oslo_config import cfg
from oslo_db import options as db_options

from glance_geo.conf import agent_options, options, registration
from glance_geo.core import errors

_DRIVER = 'glance_geo'


def is_parsed(conf: cfg.ConfigOpts) -> bool:
    """Return True if ``conf`` has already parsed its files and arguments."""
    try:
        return conf.project is not None or conf.prog is not None
    except cfg.NoSuchOptError:
        return False


def names_our_driver(conf: cfg.ConfigOpts) -> bool:
    """Return True if ``[glance_geo] driver`` is set to ``glance_geo``."""
    try:
        return bool(conf[options.GROUP].driver == _DRIVER)
    except (cfg.Error, ValueError):
        return False


def check_urls(conf: cfg.ConfigOpts) -> None:
    """Check that oslo.config can expand each ``$`` in the database URLs.

    :raises ConfigurationInvalid: a URL refers to an unknown option
    """
    setting = f'[{options.GROUP}] metadata_backend'
    try:
        if conf[options.GROUP].metadata_backend == options.SQL:
            setting = '[database] connection'
            db_options.set_defaults(conf)
            _ = conf.database.connection
    except (cfg.Error, ValueError):
        # The original message quotes the part of a password after the "$".
        raise errors.ConfigurationInvalid(
            f'{setting} has a "$" that does not refer to another option. In '
            'a password, write "$" as %24'
        ) from None


def values(conf: cfg.ConfigOpts) -> Mapping[str, Any]:
    """Return the site and agent options of this node, as name -> value.

    Two configurations with equal results describe the same node. An option
    that cannot be parsed maps to its error message.
    """
    registration.register(conf)
    option_values: dict[str, Any] = {}
    for opt in (*options.site_opts, *agent_options.agent_opts):
        try:
            option_values[opt.dest] = conf[options.GROUP][opt.dest]
        except ValueError as error:
            option_values[opt.dest] = str(error)
    if option_values['metadata_backend'] == options.SQL:
        db_options.set_defaults(conf)
        option_values['connection'] = conf.database.connection
    return option_values


def sources(conf: cfg.ConfigOpts) -> str:
    """Return a comma-separated list of the configuration's source files, for
    log messages.
    """
    files = [path for path in conf.config_file or () if os.path.exists(path)]
    for directory in conf.config_dir or ():
        files += sorted(glob.glob(os.path.join(directory, '*.conf')))
    registration.register(conf)
    if any(
        _from_environment(conf, opt.dest)
        for opt in (*options.site_opts, *agent_options.agent_opts)
    ):
        files.append('the environment')
    return ', '.join(files) or 'no file'


def _from_environment(conf: cfg.ConfigOpts, name: str) -> bool:
    try:
        location = conf.get_location(name, options.GROUP)
    except ValueError:
        return False
    return location is not None and (
        location.location is cfg.Locations.environment
    )
