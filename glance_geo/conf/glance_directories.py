# SPDX-License-Identifier: Apache-2.0
"""Locates the directories in which Glance stages and caches image files."""

from __future__ import annotations

from oslo_config import cfg

# The configuration section of Glance's staging store.
_STAGING = 'os_glance_staging_store'
# The option of that section that names the staging directory.
_STAGED_IN = 'filesystem_store_datadir'
_CACHED_IN = 'image_cache_dir'


def glance_directories(conf: cfg.ConfigOpts) -> tuple[str, ...]:
    """Return Glance's staging and image cache directories, if configured.

    Registers the two Glance options if necessary, because the agent does not
    load Glance.
    """
    if _STAGING not in conf or _STAGED_IN not in conf[_STAGING]:
        conf.register_opt(cfg.StrOpt(_STAGED_IN), group=_STAGING)
    if _CACHED_IN not in conf:
        conf.register_opt(cfg.StrOpt(_CACHED_IN))
    return tuple(filter(None, (conf[_STAGING][_STAGED_IN], conf[_CACHED_IN])))
