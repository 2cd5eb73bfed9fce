# SPDX-License-Identifier: Apache-2.0
"""Reading glance-api.conf in our own commands, as Glance reads it."""

import os
from collections.abc import Sequence

import glance.common.config  # noqa: F401  (it registers Glance's options)
from glance.i18n import _
from oslo_config import cfg
from oslo_log import log

from glance_geo.conf import registration
from glance_geo.core import errors

PROJECT = 'glance'
PROGRAM = 'glance-api'
_FOLDER = '/etc/glance'
_FILES = ('glance-image-import.conf', 'glance-api.conf')
# Glance 30 registers this with its eventlet server, which the agent does not
# load. It has to equal Glance's own, help and all, in case that comes later.
_BACKENDS = cfg.DictOpt(
    'enabled_backends',
    help=_(
        'Key:Value pair of store identifier and store type. In case of '
        'multiple backends should be separated using comma.'
    ),
)


def default_files() -> list[str]:
    """Return the files that glance-api reads when it is told none.

    Those of its WSGI application, in ``$OS_GLANCE_CONFIG_DIR`` or
    /etc/glance; where these are missing, those that the server of Glance 30 to
    32 looks for.
    """
    named = os.environ.get('OS_GLANCE_CONFIG_DIR', '').strip()
    folder = named or _FOLDER
    optional, required = (os.path.join(folder, name) for name in _FILES)
    if not named and not os.path.exists(required):
        return cfg.find_config_files(PROJECT, PROGRAM)
    return [
        path
        for path in (optional, required)
        if path == required or os.path.exists(path)
    ]


def read(
    arguments: Sequence[str],
    program: str,
    with_glance: bool = True,
    description: str | None = None,
) -> cfg.ConfigOpts:
    """Parse ``--config-file`` and ``--config-dir`` and the files.

    Without either, the files and folders that glance-api itself would read: a
    node's agent and commands must not see another configuration than it.

    :param with_glance: whether the process may use Glance's own modules, such
        as those below the data API; loading them takes two seconds
    :param description: of the program, for its ``--help``
    :raises ConfigurationInvalid: a file is missing or malformed
    """
    if with_glance:
        # They register command-line options when they are imported: that must
        # come before the arguments are parsed.
        import glance.common.utils  # noqa: F401
    conf = cfg.CONF
    try:
        log.register_options(conf)
    except cfg.ArgsAlreadyParsedError:
        pass  # a second read in one process
    if _BACKENDS.name not in conf:
        conf.register_opt(_BACKENDS)
    registration.register(conf)
    try:
        conf(
            list(arguments),
            project=PROJECT,
            prog=program,
            description=description,
            epilog=f'example: {program} --config-file {_FOLDER}/{_FILES[-1]}',
            default_config_files=default_files(),
            default_config_dirs=cfg.find_config_dirs(PROJECT, PROGRAM),
        )
    except cfg.ConfigFilesNotFoundError as error:
        raise errors.ConfigurationInvalid(
            f"{error}: name this node's glance-api.conf with --config-file"
        ) from error
    except cfg.ConfigFilesPermissionDeniedError as error:
        raise errors.ConfigurationInvalid(
            f'{error}: run {program} as the user that glance-api runs as'
        ) from error
    except cfg.Error as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    return conf
