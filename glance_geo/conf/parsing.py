# SPDX-License-Identifier: Apache-2.0
"""Inspects a parsed glance-api.conf: its option values and source files."""

from __future__ import annotations

import contextlib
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


def check_driver(conf: cfg.ConfigOpts) -> None:
    """Check that the configuration makes Glance load glance_geo.

    :raises ConfigurationInvalid: ``config_source`` or ``driver`` is wrong
    """
    if options.GROUP not in conf.config_source:
        raise errors.ConfigurationInvalid(
            '[DEFAULT] config_source does not name glance_geo, so Glance '
            'uses its SQL database: set config_source = glance_geo, and set '
            'driver = glance_geo in the section [glance_geo]'
        )
    with contextlib.suppress(cfg.Error, ValueError):
        if conf[options.GROUP].driver == _DRIVER:
            return
    raise errors.ConfigurationInvalid(
        '[DEFAULT] config_source names glance_geo, but [glance_geo] '
        'driver is not glance_geo: set driver = glance_geo in that section'
    )


def check_value(conf: cfg.ConfigOpts, group: str | None, name: str) -> None:
    """Check that a registered option has a value of its type and range.

    :param group: the option's section, or None for ``[DEFAULT]``
    :raises ConfigurationInvalid: oslo.config rejects the value
    """
    setting = f'[{group or "DEFAULT"}] {name}'
    try:
        _ = (conf[group] if group else conf)[name]
    except ValueError as error:
        reason = str(error).rpartition(' is not valid: ')[2]
        raise errors.ConfigurationInvalid(
            f'{setting} has an invalid value: {reason}'
        ) from error
    except cfg.Error:
        raise errors.ConfigurationInvalid(
            f'{setting} has a "$" that does not refer to another option: '
            'write "$" as "$$"'
        ) from None


def unknown_options(conf: cfg.ConfigOpts, group: str) -> list[str]:
    """Return the unregistered option names that the files set in a section."""
    names: set[str] = set()
    for path in _files(conf):
        sections: dict[str, Any] = {}
        cfg.ConfigParser(path, sections).parse()
        names.update(sections.get(group, ()))
    return sorted(names - set(conf[group]))


def _files(conf: cfg.ConfigOpts) -> list[str]:
    files = [path for path in conf.config_file or () if os.path.exists(path)]
    for directory in conf.config_dir or ():
        files += sorted(glob.glob(os.path.join(directory, '*.conf')))
    return files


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
    files = _files(conf)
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
