# SPDX-License-Identifier: Apache-2.0
"""Isolate lab and test processes from the machine's own Glance configuration.

Glance and its paste filters load some files implicitly: glance-api.conf.d, the
policy and the image schema. oslo.config searches fixed directories for them,
including /etc/glance, where the machine may have a real site.

If this package's directory is on ``PYTHONPATH`` and
``GLANCE_GEO_CONFIG_DIR`` is set, ``sitecustomize`` restricts the search to
the directory in that variable. The user's credentials and options for other
clouds are also removed from the environment.

In tests and benchmarks, a temporary directory also replaces the default
directories to which glance_geo writes. A configuration that omits a path
therefore cannot create or open the machine's own database.
"""

import atexit
import importlib.abc
import importlib.util
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

CONFIG_DIR_VARIABLE = 'GLANCE_GEO_CONFIG_DIR'
SCRATCH_VARIABLE = 'GLANCE_GEO_SCRATCH'
_WRITABLE_DIRECTORY = re.compile(r'(/var/lib|/run)/glance-geo')
_TOOLS = Path(__file__).resolve().parents[2]
NO_DIRECTORY = Path(__file__).resolve().parent / 'nowhere'
"""A directory that does not exist."""


def environment(directory=NO_DIRECTORY, base=None):
    """Return an environment that isolates a process from /etc/glance.

    :param directory: the directory to search instead of /etc/glance
    :param base: the base environment; defaults to that of this process
    """
    base = os.environ if base is None else base
    # OS_CLOUD, OS_AUTH_URL and similar variables belong to another cloud, and
    # oslo.config reads options from OS_<GROUP>__<OPTION>.
    filtered = {
        name: value
        for name, value in base.items()
        if not name.startswith('OS_')
    }
    tool_paths = [str(_TOOLS), str(_TOOLS / 'geolab' / 'isolation')]
    other_paths = [
        path
        for path in filtered.get('PYTHONPATH', '').split(os.pathsep)
        if path and path not in tool_paths
    ]
    return {
        **filtered,
        CONFIG_DIR_VARIABLE: str(directory),
        'PYTHONPATH': os.pathsep.join(tool_paths + other_paths),
    }


def isolate_process():
    """Isolate this process and its children from the machine's own site."""
    isolated = environment()
    os.environ.clear()
    os.environ.update(isolated)
    if SCRATCH_VARIABLE not in os.environ:
        scratch = tempfile.mkdtemp(prefix='geo-')
        os.chmod(scratch, 0o755)  # noqa: S103, tests also run as other users
        atexit.register(_remove_scratch, scratch, os.getpid())
        os.environ[SCRATCH_VARIABLE] = os.environ['XDG_RUNTIME_DIR'] = scratch
        os.environ['XDG_CACHE_HOME'] = str(_TOOLS.parent / '.cache' / 'xdg')
    redirect_directories()


def _remove_scratch(scratch, owner_pid):
    if os.getpid() == owner_pid:  # A forked child inherits the exit handlers.
        shutil.rmtree(scratch, ignore_errors=True)


def redirect_directories(directory=NO_DIRECTORY):
    """Restrict oslo.config in this process to searching one directory, and
    move glance_geo's default directories to ``$GLANCE_GEO_SCRATCH``.
    """
    scratch = os.environ.get(SCRATCH_VARIABLE, '')

    def restrict_search(cfg):
        if not hasattr(cfg, '_get_config_dirs'):
            raise SystemExit(
                'this release of oslo.config has no _get_config_dirs: labs '
                'cannot be isolated from /etc/glance'
            )
        cfg._get_config_dirs = lambda project=None: [str(directory)]

    def move_defaults(options):
        for option in options:
            if _WRITABLE_DIRECTORY.search(str(option.default)):
                option.default = _WRITABLE_DIRECTORY.sub(
                    scratch, option.default
                )

    _after_import('oslo_config.cfg', restrict_search)
    if scratch:
        _after_import(
            'glance_geo.conf.options',
            lambda module: move_defaults(module.site_opts),
        )
        _after_import(
            'glance_geo.conf.store_options',
            lambda module: move_defaults(module.store_opts),
        )
        _after_import(
            'glance_geo.db.records.fence',
            lambda module: setattr(module, 'DEFAULT_DIRECTORY', scratch),
        )


def _after_import(name, patch):
    if name in sys.modules:
        patch(sys.modules[name])
    else:
        sys.meta_path.insert(0, _ImportHook(name, patch))


class _ImportHook(importlib.abc.MetaPathFinder):
    """Calls ``patch(module)`` once a module has been imported."""

    def __init__(self, name, patch):
        self._name, self._patch = name, patch

    def find_spec(self, name, path=None, target=None):
        if name != self._name:
            return None
        sys.meta_path.remove(self)
        spec = importlib.util.find_spec(name)
        if spec is None or spec.loader is None:
            return spec
        load = spec.loader.exec_module

        def load_and_patch(module):
            load(module)
            self._patch(module)

        spec.loader.exec_module = load_and_patch  # type: ignore
        return spec
