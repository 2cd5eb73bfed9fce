# SPDX-License-Identifier: Apache-2.0
"""Replaces Glance's SQL data API with glance_geo's, once per process.

A process serves the one site that is configured in ``oslo_config.cfg.CONF``.
Parsing the configuration opens nothing: the data API and its metadata backend
are opened on first use.

Other components also parse glance-api.conf. Paste filters that have an
``oslo_config_project`` (and keystonemiddleware) parse the *default* files with
their own ``ConfigOpts``, regardless of the files that Glance was started with.
Such a configuration never changes which site the process serves.
"""

from __future__ import annotations

import inspect
import logging
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.assembly import (
    image_requests,
    property_quota,
    sql,
    store_details,
)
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
from glance_geo.core import errors, urls
from glance_geo.core.interfaces.keys import RecordKeys

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI
    from glance_geo.db.records.record_store import RecordStore

LOG = logging.getLogger(__name__)

# Name prefixes of functions in Glance's SQL API that its services do not call:
# internal helpers and functions for glance-manage.
_SQL_ONLY_PREFIXES = ('_', 'get_session', 'session_for_', 'visit_', 'purge_')
# Some of Glance's decorators do not preserve the wrapped function's module.
_DECORATORS = 'glance.common.utils'
_IGNORED = (
    'The [glance_geo] options in %s are ignored, because this configuration '
    '%s. Paste filters that set oslo_config_project read the default files; '
    'set oslo_config_file for these filters'
)


class ProcessDataAPI:
    """Holds this process's handles to the metadata, and opens them lazily.

    The handles are the data API (the implementation of Glance's database API)
    and the record store (direct access to the site's metadata records). The
    class also warns if another component of the process, such as a paste
    filter, parses a different configuration.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._data_api: Any = None
        self._records: RecordStore | None = None
        self._values: Mapping[str, Any] | None = None
        self._files = ''
        self._others: dict[str, Mapping[str, Any]] = {}

    def opened(self) -> Any:
        """Return this process's Glance database API, if it is already open.

        :returns: None if the API has not been opened yet
        """
        return self._data_api

    def open(self, conf: cfg.ConfigOpts) -> Any:
        """Return the implementation of Glance's database API for this process.

        The first call opens the metadata backend that ``conf`` selects.

        :raises ConfigurationInvalid: an option is invalid
        """
        with self._lock:
            if self._data_api is None:
                check(conf)
                if conf[options.GROUP].metadata_backend == options.SQL:
                    self._data_api = sql.open_data_api(
                        conf,
                        lambda: self.records(conf),
                        placement_options.default_placement(conf),
                    )
                    self._remember_config(conf)
                else:
                    self._data_api = _data_api_over(self.records(conf), conf)
            return self._data_api

    def records(self, conf: cfg.ConfigOpts) -> RecordStore:
        """Return the store of the site's metadata records, opened on first
        use.

        This imports no Glance modules, which saves the agent about one second
        and 25 MB compared with opening Glance's database API.

        :raises ConfigurationInvalid: an option is invalid
        """
        with self._lock:
            if self._records is None:
                check(conf)
                self._records = _open_records(conf)
                self._remember_config(conf)
            return self._records

    def _remember_config(self, conf: cfg.ConfigOpts) -> None:
        """Remember and log the configuration that this process serves."""
        self._values = parsing.values(conf)
        self._files = parsing.sources(conf)
        group = conf[options.GROUP]
        LOG.info(
            'Site %s runs with the configuration of %s; its metadata is in %s',
            group.site_name,
            self._files,
            urls.without_secrets(
                (conf.database.connection or '')
                if group.metadata_backend == options.SQL
                else group.metadata_backend
            ),
        )
        for files, values in self._others.items():
            self._compare(files, values)

    def note_other_config(self, conf: cfg.ConfigOpts) -> None:
        """Warn if a component of this process uses a different configuration.

        Paste filters, for example, may parse other files than Glance did.
        Their glance_geo options are ignored. If the values differ from
        Glance's, a warning is logged once for each set of files.

        :param conf: the configuration that the component parsed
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
                    'enables glance_geo, but Glance was started without it',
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
                f'has different values ({", ".join(differing)}) from '
                f'{self._files}, with which Glance was started',
            )


PROCESS = ProcessDataAPI()


def _open_records(conf: cfg.ConfigOpts) -> RecordStore:
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.site_records import open_records

    sql.count_events(conf)
    group = conf[options.GROUP]
    if group.metadata_backend == options.SQL:
        return sql.open_records(conf, record_keys(conf))
    return open_records(
        group.metadata_backend,
        group.site_name,
        options.node_name(conf),
        local_agent(conf),
        group.fence_dir,
        bool(agent_options.peers(conf)),
        limit_options.limits(group),
        record_keys(conf),
        group.geo_trash_days,
    )


def record_keys(conf: cfg.ConfigOpts) -> RecordKeys:
    """Return this node's keys for records. No file is read yet."""
    from glance_geo.replication.pki.record_keys import FileRecordKeys

    group = conf[options.GROUP]
    return FileRecordKeys(
        group.site_name, group.ca_file, group.cert_file, group.key_file
    )


def _data_api_over(records: RecordStore, conf: cfg.ConfigOpts) -> DataAPI:
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.api import DataAPI

    return DataAPI(
        records,
        local_agent(conf),
        lambda: store_options.enabled_scheme(conf),
        location_keys.of(conf).verify,
        placement_options.default_placement(conf),
    )


def check(conf: cfg.ConfigOpts) -> None:
    """Validate the site and placement options without opening any backend.

    :raises ConfigurationInvalid: an option is invalid
    """
    for run_check in option_checks(conf):
        run_check()


def option_checks(conf: cfg.ConfigOpts) -> Iterator[Callable[[], object]]:
    """Yield the checks that every program runs when it starts.

    Each check raises ``ConfigurationInvalid`` for one problem.
    """
    registration.register(conf)
    yield partial(parsing.check_urls, conf)
    for name in list(conf[options.GROUP]):
        if name not in ('driver', 'metadata_backend'):  # checked separately
            yield partial(parsing.check_value, conf, options.GROUP, name)
    for name in options.NAME_OPTIONS:
        yield partial(options.check_name, conf, name)
    yield lambda: placement_options.check(conf, sql.supports_agents(conf))
    yield partial(_check_locations_readable, conf)


def _check_locations_readable(conf: cfg.ConfigOpts) -> None:
    if (
        conf[options.GROUP].metadata_backend != options.SQL
        and 'metadata_encryption_key' in conf
        and conf.metadata_encryption_key
    ):
        raise errors.ConfigurationInvalid(
            'metadata_encryption_key is set, but agents must be able to '
            'read image locations: unset it. Geo locations are signed and '
            'contain no secret'
        )


def configuration_read(conf: cfg.ConfigOpts) -> None:
    """Activate glance_geo after oslo.config has parsed a configuration.

    This is called when the ``config_source`` option names glance_geo. If
    ``conf`` is Glance's global configuration, it is validated, and Glance's
    database API is replaced with glance_geo's. The configuration of another
    component, such as a paste filter, only causes a warning if it differs from
    Glance's.

    :raises ConfigurationInvalid: Glance's configuration is invalid, so Glance
        must not start
    """
    if conf is not cfg.CONF:
        PROCESS.note_other_config(conf)
        return
    check(conf)
    if PROCESS.opened() is not None:
        PROCESS.note_other_config(conf)
        return
    if conf[options.GROUP].metadata_backend == options.SQL:
        # Programs that use Glance's SQL without the data API, such as
        # glance-manage, must find the connection set up too.
        sql.configure(conf)
    if not startup.is_geo_program(conf):
        replace_get_api()


def replace_get_api() -> None:
    """Patch ``glance.db.get_api`` to return glance_geo's data API whenever
    Glance is configured for it. Safe to call again.
    """
    try:
        import glance.db
    except cfg.ArgsAlreadyParsedError:
        # The import registers command-line options. A program that has parsed
        # its arguments without it, such as glance-status, has no data API.
        return
    if getattr(glance.db.get_api, '__module__', None) != __name__:
        glance.db.get_api = _wrap_get_api(glance.db.get_api)


def replace_get_api_if_loaded() -> None:
    """Patch ``glance.db.get_api`` if this is a Glance process.

    Other processes are left unchanged, including glance-geo programs, which
    open the data API directly.

    If the ``driver`` of a config_source is missing or misspelt, oslo.config
    only logs the fact, and Glance would silently start on SQL. However,
    oslo.config first instantiates every source driver, which calls this
    function. The patched ``get_api`` then detects the misconfiguration.
    """
    if 'glance' in sys.modules and not startup.is_geo_program(cfg.CONF):
        replace_get_api()


def _wrap_get_api(stock: Any) -> Any:
    def get_api() -> Any:
        conf = cfg.CONF
        if PROCESS.opened() is None:
            if options.GROUP not in conf.config_source:
                return stock()
            _open_or_exit(conf)
        return PROCESS.opened()

    return get_api


def _open_or_exit(conf: cfg.ConfigOpts) -> None:
    """Open the data API and install the Glance patches, or exit on failure."""
    try:
        parsing.check_driver(conf)
        data_api = PROCESS.open(conf)
    # Some libraries are first imported when the metadata is opened.
    except (errors.GeoError, ImportError) as error:
        startup.exit_with_error(conf, error)
    # This is the one module of the API service that imports the SQL API
    # directly.
    import glance.quota.keystone

    glance.quota.keystone.db = data_api
    store_details.install()
    property_quota.install()
    image_requests.install(conf)
    installation.warn_if_glance_duplicated()
    if installation.is_glance_newer() and (names := missing_calls(data_api)):
        LOG.warning(
            'This Glance is newer than glance_geo, which lacks these calls '
            'of its data API: %s. Requests that need them will fail. '
            'Upgrade glance_geo',
            ', '.join(names),
        )


def missing_calls(data_api: Any) -> list[str]:
    """Return the names of the installed Glance's database API functions that
    ``data_api`` does not implement.
    """
    from glance.db.sqlalchemy import api as stock

    return sorted(
        name
        for name, function in inspect.getmembers(stock, inspect.isfunction)
        if inspect.unwrap(function).__module__ in (stock.__name__, _DECORATORS)
        and not name.startswith(_SQL_ONLY_PREFIXES)
        and not hasattr(data_api, name)
    )
