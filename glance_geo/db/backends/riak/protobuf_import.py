# SPDX-License-Identifier: Apache-2.0
"""Lets the ``riak`` client use whichever protobuf library is installed.

The client depends on ``python3-protobuf`` 2.5, which installs the same files
as the current ``protobuf``, so an environment has only one of the two. The
client's generated modules work only with 2.5. With a current version, this
module builds their message classes from the schema that each of them contains.
"""

import ast
import contextlib
import importlib
import importlib.abc
import importlib.machinery
import re
import sys
import types
from collections.abc import Iterator
from typing import Any

from glance_geo import drivers
from glance_geo.core import errors

_GENERATED = re.compile(r'riak\.pb\.\w+_pb2')
_COMMON = 'riak.pb.riak_pb2'  # the other schemas refer to this one


def _protobuf(name: str) -> Any:
    """Import a module of the protobuf library.

    :raises ConfigurationInvalid: the library is incomplete or too old
    """
    try:
        return importlib.import_module(f'google.protobuf.{name}')
    # A mixture of the files of two versions raises arbitrary exceptions.
    except Exception as error:
        raise errors.ConfigurationInvalid(
            'metadata_backend: riak:// needs the protobuf library, which is '
            f'missing, damaged or too old ({error}). Install it with: '
            + drivers.pip_install('--force-reinstall', 'protobuf>=3.20')
        ) from error


class _SchemaLoader(importlib.machinery.SourceFileLoader):
    """Loads a generated module from its schema, without running its code."""

    def __init__(self, name: str, path: str, pool: Any):
        super().__init__(name, path)
        self._pool = pool

    def exec_module(self, module: types.ModuleType) -> None:
        if self.name != _COMMON:
            importlib.import_module(_COMMON)
        schema = next(
            ast.literal_eval(node.value)
            for node in ast.walk(ast.parse(self.get_data(self.path)))
            if isinstance(node, ast.keyword) and node.arg == 'serialized_pb'
        )
        descriptor = self._pool.AddSerializedFile(schema.encode('latin-1'))
        _protobuf('internal.builder').BuildTopDescriptorsAndMessages(
            descriptor, self.name, vars(module)
        )


class _SchemaFinder(importlib.abc.MetaPathFinder):
    """Selects ``_SchemaLoader`` if the installed protobuf is not 2.5."""

    _pool: Any = None

    def find_spec(
        self, name: str, path: Any, target: Any = None
    ) -> importlib.machinery.ModuleSpec | None:
        if not _GENERATED.fullmatch(name):
            return None
        _protobuf('descriptor_pb2')
        if not hasattr(sys.modules['google.protobuf'], '__version__'):
            return None  # 2.5
        if self._pool is None:
            # Riak's message names have no package, so keep them out of the
            # pool that other libraries share.
            self._pool = _protobuf('descriptor_pool').DescriptorPool()
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        if spec and spec.origin:
            spec.loader = _SchemaLoader(name, spec.origin, self._pool)
        return spec


@contextlib.contextmanager
def any_version() -> Iterator[None]:
    """Adapt the client's generated modules that the block imports.

    :raises ConfigurationInvalid: the protobuf library is unusable
    """
    finder = _SchemaFinder()
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)
