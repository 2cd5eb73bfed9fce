# SPDX-License-Identifier: Apache-2.0
"""Readings of glance-api.conf: their values for this site, and their files."""

from __future__ import annotations

import glob
import os
from collections.abc import Mapping
from typing import Any

from oslo_config import cfg
from oslo_db import options as db_options

from glance_geo.conf import agent_options, options, registration

_DRIVER = 'glance_geo'


def is_parsed(conf: cfg.ConfigOpts) -> bool:
    """Say whether files and arguments were read already."""
    try:
        return conf.project is not None or conf.prog is not None
    except cfg.NoSuchOptError:
        return False


def names_our_driver(conf: cfg.ConfigOpts) -> bool:
    """Say whether oslo.config could load us from ``[glance_geo]``."""
    try:
        return bool(conf[options.GROUP].driver == _DRIVER)
    except (cfg.Error, ValueError):
        return False


def values(conf: cfg.ConfigOpts) -> Mapping[str, Any]:
    """Return the options that define this node: option -> value.

    Two readings of equal values are of the same node. A value that does not
    parse is its error's text.
    """
    registration.register(conf)
    found: dict[str, Any] = {}
    for opt in (*options.site_opts, *agent_options.agent_opts):
        try:
            found[opt.dest] = conf[options.GROUP][opt.dest]
        except ValueError as error:
            found[opt.dest] = str(error)
    if found['metadata_backend'] == options.SQL:
        db_options.set_defaults(conf)
        found['connection'] = conf.database.connection
    return found


def sources(conf: cfg.ConfigOpts) -> str:
    """Return the files that a configuration came from, for people."""
    files = [path for path in conf.config_file or () if os.path.exists(path)]
    for folder in conf.config_dir or ():
        files += sorted(glob.glob(os.path.join(folder, '*.conf')))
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


def without_secrets(url: str | None) -> str:
    """Return a URL without user, password and options."""
    scheme, mark, rest = (url or 'no database').partition('://')
    return f'{scheme}{mark}{rest.partition("?")[0].rpartition("@")[2]}'
