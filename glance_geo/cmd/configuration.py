# SPDX-License-Identifier: Apache-2.0
"""Reading of glance-api.conf for the agent and the commands.

Both programs must see the same configuration as glance-api, so this module
searches for the files in the same way as Glance.
"""

import os
from collections.abc import Sequence

import glance.common.config  # noqa: F401  (it registers Glance's options)
from glance.i18n import _
from oslo_config import cfg
from oslo_log import log

from glance_geo.conf import parsing, registration, startup
from glance_geo.core import errors

PROJECT = 'glance'
PROGRAM = 'glance-api'
_DEFAULT_DIRECTORY = '/etc/glance'
_FILES = ('glance-image-import.conf', 'glance-api.conf')
# Glance 30 registers this option in its eventlet server, which the agent does
# not import. The definition must equal Glance's, including the help text, in
# case Glance registers the option later.
_BACKENDS = cfg.DictOpt(
    'enabled_backends',
    help=_(
        'Key:Value pair of store identifier and store type. In case of '
        'multiple backends should be separated using comma.'
    ),
)


def default_files() -> list[str]:
    """Return the paths of the files that glance-api reads by default.

    These are the files of Glance's WSGI application, in
    ``$OS_GLANCE_CONFIG_DIR`` or else in /etc/glance. If the variable is not
    set and /etc/glance has no glance-api.conf, the result is the files that
    the standalone server of Glance 30 to 32 would find.
    """
    configured_directory = os.environ.get('OS_GLANCE_CONFIG_DIR', '').strip()
    directory = configured_directory or _DEFAULT_DIRECTORY
    optional, required = (os.path.join(directory, name) for name in _FILES)
    if not configured_directory and not os.path.exists(required):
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
    """Read the configuration files into oslo.config's global object.

    :param arguments: command-line arguments such as ``--config-file`` and
        ``--config-dir``. Without these two, the function reads the files and
        directories that glance-api would read.
    :param program: the name of the program, for messages
    :param with_glance: also import Glance's modules, which takes two seconds.
        A process that uses the data API needs them.
    :param description: the text for the program's ``--help``
    :returns: ``cfg.CONF``, with the options of glance_geo registered
    :raises ConfigurationInvalid: a file is missing, unreadable or malformed
    """
    if with_glance:
        # Glance's modules register command-line options on import, which must
        # happen before the arguments are parsed.
        import glance.common.utils  # noqa: F401
    conf = cfg.CONF
    try:
        log.register_options(conf)
    except cfg.ArgsAlreadyParsedError:
        pass  # The process is reading the configuration a second time.
    if _BACKENDS.name not in conf:
        conf.register_opt(_BACKENDS)
    registration.register(conf)
    try:
        conf(
            list(arguments),
            project=PROJECT,
            prog=program,
            description=description,
            epilog=f'example: {program} --config-file '
            f'{_DEFAULT_DIRECTORY}/{_FILES[-1]}',
            default_config_files=default_files(),
            default_config_dirs=cfg.find_config_dirs(PROJECT, PROGRAM),
        )
    except cfg.ConfigFilesNotFoundError as error:
        raise errors.ConfigurationInvalid(
            f"{error}: give the path of this node's glance-api.conf with "
            '--config-file'
        ) from error
    except cfg.ConfigFilesPermissionDeniedError as error:
        raise errors.ConfigurationInvalid(
            f'{error}: run {program} as the user that glance-api runs as'
        ) from error
    except cfg.Error as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    if not startup.is_config_check(conf):
        parsing.check_urls(conf)
    return conf
