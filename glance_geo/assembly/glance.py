# SPDX-License-Identifier: Apache-2.0
"""Puts the data API in the place of Glance's SQL one, once per process.

A process serves one site: the one of the configuration that Glance itself
runs with, ``oslo_config.cfg.CONF``. Reading a configuration opens nothing;
the data API is opened, and its engine with it, when it is first asked for.

Other parts of a process read glance-api.conf too. The filters of Glance's
paste file that have an ``oslo_config_project`` (and keystonemiddleware)
parse the *default* files with a ``ConfigOpts`` of their own, whatever files
Glance was started with. Such a reading never changes what the process serves.
"""

from __future__ import annotations

import inspect
import logging
import sys
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.assembly import property_quota, sql, store_details
from glance_geo.conf import (
    agent_options,
    installation,
    limit_options,
    location_keys,
    options,
    parsing,
    placement_options,
    registration,
    startup,
    store_options,
)
from glance_geo.core import errors

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI
    from glance_geo.db.records.record_store import RecordStore

LOG = logging.getLogger(__name__)

# What those functions of Glance's SQL API begin with that are no calls of its
# services: helpers, and those of glance-manage.
_OF_SQL_ALONE = ('_', 'get_session', 'session_for_', 'visit_', 'purge_')
# Some of its decorators do not keep the module of what they wrap.
_DECORATORS = 'glance.common.utils'
_IGNORED = (
    'A part of this process read the configuration of %s. It %s, and is '
    'ignored. Filters of the paste file that have an oslo_config_project read '
    'the default files: give them an oslo_config_file'
)


class ProcessDataAPI:
    """The data API of this process, whose Glance asks for it, and the records
    below it."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._data_api: Any = None
        self._records: RecordStore | None = None
        self._values: Mapping[str, Any] | None = None
        self._files = ''
        self._others: dict[str, Mapping[str, Any]] = {}

    def opened(self) -> Any:
        """Return the data API, or None if nobody asked for it yet."""
        return self._data_api

    def open(self, conf: cfg.ConfigOpts) -> Any:
        """Return the data API; the first call opens it.

        :raises ConfigurationInvalid: naming the option
        """
        with self._lock:
            if self._data_api is None:
                check(conf)
                if conf[options.GROUP].metadata_backend == options.SQL:
                    self._data_api = sql.open_data_api(conf)
                    self._runs_with(conf)
                else:
                    self._data_api = _data_api_over(self.records(conf), conf)
            return self._data_api

    def records(self, conf: cfg.ConfigOpts) -> RecordStore:
        """Return the site's records; the first call opens them.

        They need none of Glance's modules, which take a second to import and
        25 MB: an agent does without the data API.

        :raises ConfigurationInvalid: naming the option
        """
        with self._lock:
            if self._records is None:
                check(conf)
                self._records = _open_records(conf)
                self._runs_with(conf)
            return self._records

    def _runs_with(self, conf: cfg.ConfigOpts) -> None:
        """Note, and say, which configuration this process serves."""
        self._values = parsing.values(conf)
        self._files = parsing.sources(conf)
        group = conf[options.GROUP]
        LOG.info(
            'Site %s runs with the configuration of %s; its metadata is in %s',
            group.site_name,
            self._files,
            parsing.without_secrets(
                conf.database.connection
                if group.metadata_backend == options.SQL
                else group.metadata_backend
            ),
        )
        for files, values in self._others.items():
            self._compare(files, values)

    def other_reading(self, conf: cfg.ConfigOpts) -> None:
        """Note that a part of the process read a configuration of its own.

        One with other values is named in the log, once for the same files.
        """
        files = parsing.sources(conf)
        with self._lock:
            if files in self._others:
                return
            self._others[files] = parsing.values(conf)
            if self._values is not None:
                self._compare(files, self._others[files])
            elif parsing.is_parsed(cfg.CONF) and (
                options.GROUP not in cfg.CONF.config_source
            ):
                LOG.warning(
                    _IGNORED,
                    files,
                    'names glance_geo, while Glance runs without it',
                )

    def _compare(self, files: str, values: Mapping[str, Any]) -> None:
        assert self._values is not None
        differing = sorted(
            name
            for name in {*values, *self._values}
            if values.get(name) != self._values.get(name)
        )
        if differing:
            LOG.warning(
                _IGNORED,
                files,
                f'has other values '
                f'({", ".join(differing)}) than the one of '
                f'{self._files} that Glance runs with',
            )


PROCESS = ProcessDataAPI()


def _open_records(conf: cfg.ConfigOpts) -> RecordStore:
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.site_records import open_records

    sql.count_events(conf)
    group = conf[options.GROUP]
    return open_records(
        group.metadata_backend,
        group.site_name,
        options.node_name(conf),
        local_agent(conf),
        group.fence_dir,
        bool(agent_options.peers(conf)),
        limit_options.limits(group),
    )


def _data_api_over(records: RecordStore, conf: cfg.ConfigOpts) -> DataAPI:
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.api import DataAPI
    from glance_geo.db.calls.placement import PlacementSettings

    return DataAPI(
        records,
        local_agent(conf),
        lambda: store_options.enabled_scheme(conf),
        location_keys.of(conf).verify,
        PlacementSettings(
            placement_options.default_placement(conf),
            placement_options.replica_quotas(conf),
        ),
    )


def check(conf: cfg.ConfigOpts) -> None:
    """Check what can be checked without opening anything.

    :raises ConfigurationInvalid: naming the option
    """
    registration.register(conf)
    options.check_site(conf)
    placement_options.check(conf)
    if (
        conf[options.GROUP].metadata_backend != options.SQL
        and 'metadata_encryption_key' in conf
        and conf.metadata_encryption_key
    ):
        raise errors.ConfigurationInvalid(
            'metadata_encryption_key is set: agents must read locations. '
            'geo locations are signed and hold no secret; unset it'
        )


def configuration_read(conf: cfg.ConfigOpts) -> None:
    """Take note of a configuration that names glance_geo.

    :raises ConfigurationInvalid: it is Glance's own, and unusable; Glance
        must not start then
    """
    if conf is not cfg.CONF:
        PROCESS.other_reading(conf)
        return
    check(conf)
    if PROCESS.opened() is not None:
        PROCESS.other_reading(conf)
        return
    if conf[options.GROUP].metadata_backend == options.SQL:
        # Programs that use Glance's SQL without the data API, such as
        # glance-manage, must find the connection set up too.
        sql.configure(conf)
    if not startup.is_geo_program(conf):
        replace_get_api()


def replace_get_api() -> None:
    """Let ``glance.db.get_api`` follow Glance's configuration; repeatable."""
    import glance.db

    if getattr(glance.db.get_api, '__module__', None) != __name__:
        glance.db.get_api = _following(glance.db.get_api)


def replace_get_api_if_loaded() -> None:
    """Do so in a process of Glance's; other processes are let alone, and so
    are our programs: they ask for the data API by another way.

    oslo.config only logs a config_source whose ``driver`` is missing or
    misspelt, and Glance would start on SQL. It does build every source driver
    first, ours too: from then on, asking for the data API checks that nobody
    meant us.
    """
    if 'glance' in sys.modules and not startup.is_geo_program(cfg.CONF):
        replace_get_api()


def _following(stock: Any) -> Any:
    def get_api() -> Any:
        conf = cfg.CONF
        if PROCESS.opened() is None:
            if options.GROUP not in conf.config_source:
                return stock()
            _open_or_exit(conf)
        return PROCESS.opened()

    return get_api


def _open_or_exit(conf: cfg.ConfigOpts) -> None:
    """Open the data API; where it can't be, Glance must not go on."""
    try:
        if not parsing.names_our_driver(conf):
            raise errors.ConfigurationInvalid(
                '[DEFAULT] config_source names glance_geo, but [glance_geo] '
                'driver is not glance_geo'
            )
        opened = PROCESS.open(conf)
    except errors.GeoError as error:
        startup.exit_with_error(conf, error)
    # This is the one module of the API service that imports the SQL API
    # directly.
    import glance.quota.keystone

    glance.quota.keystone.db = opened
    store_details.install()
    property_quota.install()
    installation.warn_if_glance_duplicated()
    if installation.is_glance_newer() and (names := lacking(opened)):
        LOG.warning(
            'This Glance is newer than glance_geo, which lacks these calls '
            'of its data API: %s. Requests that need them will fail. Upgrade '
            'glance_geo',
            ', '.join(names),
        )


def lacking(data_api: Any) -> list[str]:
    """Return the calls of the installed Glance that a data API has not."""
    from glance.db.sqlalchemy import api as stock

    return sorted(
        name
        for name, its in inspect.getmembers(stock, inspect.isfunction)
        if inspect.unwrap(its).__module__ in (stock.__name__, _DECORATORS)
        and not name.startswith(_OF_SQL_ALONE)
        and not hasattr(data_api, name)
    )
