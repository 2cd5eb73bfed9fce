# SPDX-License-Identifier: Apache-2.0
"""Makes the commands of ``glance-manage`` use the configured backend.

glance-manage bypasses the data API and opens ``[database] connection``, so it
would report success for a database that glance-api does not read. It has no
plugin interface, but it parses its arguments before it loads configuration
sources. This module replaces the function that the arguments selected.
"""

import contextlib
import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from glance import context
from oslo_config import cfg

from glance_geo.assembly import glance, metadata, sql
from glance_geo.conf import installation, options
from glance_geo.core import errors
from glance_geo.core.roles import Role
from glance_geo.operations import metadefs

_UPGRADE_STEPS = ('upgrade', 'expand', 'migrate', 'contract')
_UPGRADE_NEEDED = 3
"""The exit status of Glance's ``db check`` for an outdated schema."""
_ON_OLD_DATABASE = (
    'To run a command on the unused database in [database] connection, use '
    '"env OS_DEFAULT__CONFIG_SOURCE= glance-manage ..."'
)
_ALTERNATIVES = {
    'export_metadefs': 'Use "openstack image metadef namespace show" for one '
    'namespace, or "glance-geo backup create DIR --data none" for all '
    'metadata',
    'purge_images_table': 'The IDs of deleted images stay reserved. To free '
    'the space of deleted images, use "glance-geo trash purge"',
}


def install(conf: cfg.ConfigOpts) -> None:
    """Replace the selected command if its backend requires that.

    :param conf: the parsed and validated configuration of glance-manage
    """
    name = conf.command.action_fn.__name__
    replacement = _replacement(conf, name)
    if replacement is None:
        return

    def run(*args: Any, **kwargs: Any) -> None:
        if conf.command.action == 'db_load_metadefs':
            # Glance passes arguments only to the spelling "db load_metadefs".
            args = conf.command.path, conf.command.merge
        try:
            replacement(conf, *args, **kwargs)
        except errors.GeoError as error:
            sys.exit(f'Error: {error}')

    # oslo.config cannot override the values of a subcommand.
    conf._namespace.action_fn = run


def _replacement(
    conf: cfg.ConfigOpts, name: str
) -> Callable[..., None] | None:
    """Return the function for a command, or None to keep Glance's own."""
    commands: dict[str, Callable[..., None]]
    if conf[options.GROUP].metadata_backend == options.SQL:
        if name == 'export_metadefs' and not installation.is_glance_newer():
            return _refuse_broken_export
        commands = {
            'sync': _sync_schema,
            **dict.fromkeys(('check', *_UPGRADE_STEPS), _check_schema),
        }
        # Glance's own schema commands support MariaDB.
        is_ours = sql.is_on(conf, 'cockroachdb', 'postgresql')
        return commands.get(name) if is_ours else None
    commands = {
        **dict.fromkeys(
            ('sync', 'check', 'version', *_UPGRADE_STEPS),
            _report_no_migrations,
        ),
        'load_metadefs': _load_metadefs,
        'unload_metadefs': _unload_metadefs,
        'purge': _report_automatic_purge,
    }
    # This also refuses any command that a later Glance adds.
    return commands.get(name, functools.partial(_refuse, name))


def _refuse(name: str, *_: Any, **__: Any) -> None:
    raise errors.ConfigurationInvalid(
        f'"glance-manage db {name}" works only on Glance\'s SQL database, '
        f'which this site does not use. '
        f'{_ALTERNATIVES.get(name, _ON_OLD_DATABASE)}.'
    )


def _refuse_broken_export(*_: Any, **__: Any) -> None:
    raise errors.ConfigurationInvalid(
        '"glance-manage db export_metadefs" fails with a TypeError in Glance '
        '30 to 33. Use "openstack image metadef namespace show".'
    )


def _report_no_migrations(conf: cfg.ConfigOpts, *_: Any, **__: Any) -> None:
    # The backend is not opened, because deployment tools run these commands
    # in containers and package scripts that lack the site's directories.
    print(
        "Database is up to date. glance_geo's metadata backend needs no "
        'migrations.'
    )
    # Nothing is lost if the option of the unused database is unreadable.
    with contextlib.suppress(cfg.Error):
        if conf.database.connection:
            print(f'{_ON_OLD_DATABASE}.')


def _report_automatic_purge(*_: Any, **__: Any) -> None:
    print(
        'Nothing to do: glance-geo-agent purges deleted records automatically '
        'after geo_trash_days. To free the space of deleted images earlier, '
        'use "glance-geo trash purge".'
    )


def _load_metadefs(
    conf: cfg.ConfigOpts,
    path: str | None = None,
    merge: object = False,
    *_: Any,
    **__: Any,
) -> None:
    if merge:
        raise errors.ConfigurationInvalid(
            'glance_geo cannot merge or overwrite metadata definitions. '
            'Remove the namespace with "openstack image metadef namespace '
            'delete", then run "glance-geo metadefs load".'
        )
    if reason := _reason_not_to_load(conf, path):
        print(f'No metadata definitions were loaded: {reason}.')
        return
    documents = metadefs.read(Path(path or conf.metadata_source_path))
    with contextlib.closing(metadata.installed_data_api(conf)) as data_api:
        result = metadefs.load(data_api, documents)
    print(
        f'Metadata definition namespaces: {result.created} created, '
        f'{result.namespaces - result.created} already present.'
    )


def _reason_not_to_load(conf: cfg.ConfigOpts, path: str | None) -> str | None:
    """Return why loading is skipped without an error, or None."""
    certificate = conf[options.GROUP].cert_file
    if not os.access(certificate, os.R_OK):
        # The site may become an edge site, whose definitions peers reject.
        return (
            f'cannot read {certificate}, so the role of this site is unknown. '
            'Install the keys, then run "glance-geo metadefs load" at a core '
            'site'
        )
    if glance.record_keys(conf).role is Role.EDGE:
        return (
            'an edge site receives them by replication. If they are missing, '
            'run "glance-geo metadefs load" at a core site'
        )
    default = Path(conf.metadata_source_path)
    if not (path or default.is_file() or any(default.glob('*.json'))):
        return (
            f'{default} contains no *.json files. Run "glance-geo metadefs '
            'load --path DIR"'
        )
    return None


def _unload_metadefs(conf: cfg.ConfigOpts) -> None:
    with contextlib.closing(metadata.installed_data_api(conf)) as data_api:
        metadefs.unload(data_api, context.get_admin_context())
    print('Deleted all metadata definition namespaces, for all sites.')


def _sync_schema(conf: cfg.ConfigOpts, *_: Any, **__: Any) -> None:
    from glance_geo.operations import database

    with sql.open_database(conf) as engine:
        metadata.create_sql_record_tables(conf)
        # Every site runs this command, often as a database user that may not
        # change the schema.
        if any(finding.advice for finding in database.check(engine)):
            database.upgrade(engine, print)
    print('Database is up to date.')


def _check_schema(conf: cfg.ConfigOpts, *_: Any, **__: Any) -> None:
    from glance_geo.operations import database

    with sql.open_database(conf):
        is_current = database.revisions().current
    if not is_current:
        print(
            'Error: the database is not up to date, and Glance has no rolling '
            'upgrades on this database. Stop glance-api at all sites, and '
            'run "glance-geo db sync".',
            file=sys.stderr,
        )
        sys.exit(_UPGRADE_NEEDED)
    print('Database is up to date.')
