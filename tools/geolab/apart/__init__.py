# SPDX-License-Identifier: Apache-2.0
"""Isolate lab and test processes from the machine's own Glance configuration.

Glance and its paste filters load some files implicitly: glance-api.conf.d, the
policy and the image schema. oslo.config searches fixed directories for them,
including /etc/glance, where the machine may have a real site.

If this package's directory is on ``PYTHONPATH`` and
``GLANCE_GEO_CONFIG_PLACE`` is set, ``sitecustomize`` restricts the search to
the directory in that variable. The user's credentials and options for other
clouds are also removed from the environment.
"""

import importlib.abc
import importlib.util
import os
import sys
from pathlib import Path

PLACE = 'GLANCE_GEO_CONFIG_PLACE'
_MODULE = 'oslo_config.cfg'
_TOOLS = Path(__file__).resolve().parents[2]
NOWHERE = Path(__file__).resolve().parent / 'nowhere'
"""A directory that does not exist."""


def environment(place=NOWHERE, given=None):
    """Return an environment that isolates a process from /etc/glance.

    :param place: the directory to search instead of /etc/glance
    :param given: the base environment; defaults to that of this process
    """
    given = os.environ if given is None else given
    # OS_CLOUD, OS_AUTH_URL and similar variables belong to another cloud, and
    # oslo.config reads options from OS_<GROUP>__<OPTION>.
    filtered = {
        name: value
        for name, value in given.items()
        if not name.startswith('OS_')
    }
    tool_paths = [str(_TOOLS), str(_TOOLS / 'geolab' / 'apart')]
    other_paths = [
        path
        for path in filtered.get('PYTHONPATH', '').split(os.pathsep)
        if path and path not in tool_paths
    ]
    return {
        **filtered,
        PLACE: str(place),
        'PYTHONPATH': os.pathsep.join(tool_paths + other_paths),
    }


def become_apart():
    """Isolate this process and its children from /etc/glance."""
    isolated = environment()
    os.environ.clear()
    os.environ.update(isolated)
    keep_apart()


def keep_apart(place=NOWHERE):
    """Restrict oslo.config in this process to searching one directory."""

    def only_there(project=None):
        return [str(place)]

    if _MODULE in sys.modules:
        _replace(sys.modules[_MODULE], only_there)
    else:
        sys.meta_path.insert(0, _ConfigImportHook(only_there))


def _replace(module, only_there):
    if not hasattr(module, '_get_config_dirs'):
        raise SystemExit(
            f'this release of {_MODULE} has no _get_config_dirs: labs cannot '
            'be isolated from /etc/glance'
        )
    module._get_config_dirs = only_there


class _ConfigImportHook(importlib.abc.MetaPathFinder):
    """An import hook that patches oslo.config's search path on import."""

    def __init__(self, only_there):
        self._only_there = only_there

    def find_spec(self, name, path=None, target=None):
        if name != _MODULE:
            return None
        sys.meta_path.remove(self)
        spec = importlib.util.find_spec(name)
        if spec is None or spec.loader is None:
            return spec
        load = spec.loader.exec_module

        def load_and_replace(module):
            load(module)
            _replace(module, self._only_there)

        spec.loader.exec_module = load_and_replace  # type: ignore
        return spec
