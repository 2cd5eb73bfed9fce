# SPDX-License-Identifier: Apache-2.0
"""Finds all problems in a node's configuration, without changing the node.

glance-api and the agent stop at the first error. This module calls the same
parsers and loaders one by one, and collects their errors. It contacts no
server, so it works before the first start and while the services are running.
"""

import contextlib
import dataclasses
import difflib
import enum
from collections.abc import Callable, Iterator
from importlib import metadata
from typing import Any

from oslo_config import cfg

from glance_geo.assembly import agent, glance, ipfs, site_local_stores, sql
from glance_geo.assembly.metadata import present_records
from glance_geo.conf import (
    agent_options,
    location_keys,
    options,
    parsing,
    placement_options,
    store_options,
    transfer_options,
)
from glance_geo.core import errors
from glance_geo.db import backends
from glance_geo.disk import sqlite
from glance_geo.operations import store_identity
from glance_geo.store.chunks import database
from glance_geo.store.chunks.directory import StoreDirectory


class Severity(enum.StrEnum):
    """An error prevents a service from working. A warning does not."""

    ERROR = 'error'
    WARNING = 'warning'


@dataclasses.dataclass(frozen=True)
class Problem:
    """One problem in a configuration. The message contains no secret."""

    severity: Severity
    message: str


class _Report:
    def __init__(self) -> None:
        self.errors: list[str] = []
        self.warnings: list[str] = []

    @contextlib.contextmanager
    def collect(self) -> Iterator[None]:
        """Record the error of a block, and continue after the block."""
        try:
            yield
        except errors.GeoError as error:
            self.errors.append(str(error))
        except cfg.Error:
            # The block needs an option that was already reported as invalid.
            # oslo.config's own message can quote a password.
            if not self.errors:
                raise

    def run(self, check: Callable[..., object], *arguments: object) -> None:
        with self.collect():
            check(*arguments)


def find_problems(conf: cfg.ConfigOpts) -> list[Problem]:
    """Return the errors and then the warnings of a parsed configuration.

    File permissions are checked for the user that runs this process.
    """
    report = _Report()
    report.run(parsing.check_driver, conf)
    for check in glance.option_checks(conf):
        report.run(check)
    report.run(parsing.check_value, conf, None, 'enabled_backends')
    report.run(_check_metadata_backend, conf)
    for section in (_check_lists, _check_stores, _check_agent):
        report.run(section, conf, report)
    report.warnings += _unknown_options(conf, options.GROUP)
    problems = [
        *(Problem(Severity.ERROR, text) for text in report.errors),
        *(Problem(Severity.WARNING, text) for text in report.warnings),
    ]
    # Checks that need the same invalid option raise the same error.
    return list(dict.fromkeys(problems))


def _has_valid_name(conf: cfg.ConfigOpts) -> bool:
    group = conf[options.GROUP]
    return options.is_name(group.site_name or '') and (
        not group.node_name or options.is_name(group.node_name)
    )


def _check_metadata_backend(conf: cfg.ConfigOpts) -> None:
    parsing.check_urls(conf)
    url = conf[options.GROUP].metadata_backend
    if url != options.SQL:
        node = options.node_name(conf) if _has_valid_name(conf) else None
        backends.check_url(url, node)
    elif conf.database.connection:
        sql.configure(conf)
    else:
        raise errors.ConfigurationInvalid(
            '[database] connection is not set, but metadata_backend = sql: '
            "set it to the URL of Glance's database"
        )


def _check_lists(conf: cfg.ConfigOpts, report: _Report) -> None:
    group = conf[options.GROUP]
    for entry in group.peers:
        report.run(agent_options.parse_peer, entry)
    for line in filter(str.strip, group.default_placement):
        report.run(placement_options.parse_rule, line)


def _check_stores(conf: cfg.ConfigOpts, report: _Report) -> None:
    report.run(location_keys.of(conf).all)
    types = metadata.entry_points(group='glance_store.drivers').names
    report.errors += [
        f'[DEFAULT] enabled_backends: store {name} has the unknown type '
        f'{kind!r}; write each store as name:type, such as geo:geo'
        for name, kind in (conf.enabled_backends or {}).items()
        if kind not in types
    ]
    report.run(_check_default_store, conf)
    geo, files = store_options.geo_store(conf), store_options.ipfs_store(conf)
    for store in filter(None, (geo, files)):
        for name in conf[store]:
            report.run(parsing.check_value, conf, store, name)
        report.warnings += _unknown_options(conf, store)
    report.run(ipfs.assemble, conf)
    if geo or not files:
        name, path = store_options.store_directory(conf)
        owner = store_options.store_owner(conf, name)
        directory = StoreDirectory(
            path, owner if _has_valid_name(conf) else '', read_only=True
        )
        report.run(_check_index, directory)
        if not report.errors:
            _check_disks(conf, directory)


def _check_index(directory: StoreDirectory) -> None:
    index = directory.index
    if not (index.exists() and index.stat().st_size):
        directory.check_no_packs()
    elif not sqlite.needs_recovery(index):
        database.check_file(index)


def _check_disks(conf: cfg.ConfigOpts, directory: StoreDirectory) -> None:
    """Check that an SQLite database and the chunk store belong together."""
    file = options.database_file(conf)
    if file is None or sqlite.needs_recovery(file):
        return
    with present_records(conf) as reader:
        if reader is None:
            store_identity.check_unused(directory.path, file)
            return
        identity = store_identity.StoreIdentity(
            reader.backend, options.node_name(conf), str(directory.path)
        )
        identity.check()
        identity.check_metadata()


def _glance_option(
    conf: cfg.ConfigOpts, option: cfg.Opt, group: str | None = None
) -> Any:
    """Return the value of an option that Glance may not have registered."""
    with contextlib.suppress(cfg.DuplicateOptError):
        conf.register_opt(option, group)
    parsing.check_value(conf, group, option.name)
    return (conf[group] if group else conf)[option.name]


def _check_default_store(conf: cfg.ConfigOpts) -> None:
    # Glance's own check needs open stores, which create their directories.
    name = _glance_option(conf, cfg.StrOpt('default_backend'), 'glance_store')
    if name not in (conf.enabled_backends or {}):
        raise errors.ConfigurationInvalid(
            '[glance_store] default_backend does not name a store in '
            'enabled_backends: set it to the store that receives uploads, '
            'such as default_backend = geo'
        )


def _check_agent(conf: cfg.ConfigOpts, report: _Report) -> None:
    with report.collect():
        if not sql.supports_agents(conf):
            report.warnings.append(
                f'[database] connection is not {sql.SUPPORTED}, so with '
                'metadata_backend = sql the agent cannot run and no image '
                'is replicated'
            )
            return
    for name in ('listen', 'metrics_listen', 'status_listen'):
        with report.collect():
            if name == 'listen' or conf[options.GROUP][name]:
                agent_options.address(conf, name)
    report.run(agent_options.advertised, conf, ())
    report.run(transfer_options.total_rate, conf)
    report.run(transfer_options.site_rates, conf)
    with report.collect():
        report.warnings += _cloning_problems(conf)
    if fault := agent.credentials(conf).fault:
        report.errors.append(fault)
    elif warning := agent.check_record_keys(conf):
        report.warnings.append(warning)


def _cloning_problems(conf: cfg.ConfigOpts) -> Iterator[str]:
    """Yield the reasons why Nova and Cinder could not clone new images."""
    store = site_local_stores.default_store(conf)
    stores = conf.enabled_backends or {}
    ceph = [name for name in stores if stores[name] == 'rbd']
    if ceph and store not in ceph:
        yield (
            f'[{options.GROUP}] geo_materialize names no rbd store, so Nova '
            'and Cinder cannot clone images from Ceph: set geo_materialize = '
            f'{ceph[0]}'
        )
    elif ceph and not _shows_location(conf, store):
        yield (
            f'Nova and Cinder cannot see the locations in store {store}, so '
            'they cannot clone images: set show_image_direct_url = true, and '
            f'give [{store}] the highest weight of all stores'
        )
    methods = cfg.ListOpt(
        'enabled_import_methods', bounds=True, default=['copy-image']
    )
    needs = {
        'copy-image in enabled_import_methods': 'copy-image'
        in _glance_option(conf, methods),
        'worker_self_reference_url': _glance_option(
            conf, cfg.StrOpt('worker_self_reference_url')
        ),
    }
    yield from (
        f'[{options.GROUP}] geo_materialize copies no image without {name}: '
        'add that setting to [DEFAULT]'
        for name, is_present in needs.items()
        if store and not is_present
    )


def _shows_location(conf: cfg.ConfigOpts, store: str) -> bool:
    """Return True if glance-api shows an image's location in a store."""
    # direct_url names the location with the highest weight, or the oldest one.
    weights = {
        name: _glance_option(conf, cfg.IntOpt('weight', default=0), name)
        for name in conf.enabled_backends
    }
    return _glance_option(conf, cfg.BoolOpt('show_multiple_locations')) or (
        _glance_option(conf, cfg.BoolOpt('show_image_direct_url'))
        and weights.pop(store) > max(weights.values(), default=-1)
    )


def _unknown_options(conf: cfg.ConfigOpts, group: str) -> Iterator[str]:
    for name in parsing.unknown_options(conf, group):
        # oslo.config and glance_store register these options themselves.
        if name in ('driver', 'store_description', 'weight'):
            continue
        similar = difflib.get_close_matches(name, list(conf[group]), 1)
        advice = f'did you mean {similar[0]}?' if similar else 'remove it'
        yield f'[{group}] {name} is not an option, and is ignored: {advice}'
