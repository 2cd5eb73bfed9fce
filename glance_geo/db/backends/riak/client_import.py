# SPDX-License-Identifier: Apache-2.0
"""Imports the ``riak`` client on a current Python.

Its last release (2.7.0) looks for abstract classes in ``collections``, calls
``namedtuple(verbose=…)``, and uses ``distutils`` and ``cgi``, which newer
Pythons dropped. All of that is supplied while it is imported and taken back
afterwards: nothing else in the process sees it.
"""

import collections
import collections.abc
import contextlib
import importlib
import re
import sys
import types
from collections.abc import Iterator
from typing import Any

from glance_geo.db.backends.riak import responses

_MOVED = (
    'Iterable',
    'Iterator',
    'Mapping',
    'MutableMapping',
    'Sequence',
    'Set',
    'Sized',
    'Callable',
)


def _namedtuple(*arguments: Any, verbose: bool = False, **options: Any) -> Any:
    return _plain_namedtuple(*arguments, **options)


_plain_namedtuple = collections.namedtuple


class _LooseVersion:
    """As much of distutils' class as the client asks for: comparison.

    Releases call themselves ``3.2.1``, ``3.0`` or ``3.2.2p1-nhse``; one that
    does not begin with a number is taken for a new one.
    """

    def __init__(self, text: str):
        numbers = re.match(r'[\d.]*', str(text))[0]  # type: ignore
        self.parts = [int(part) for part in numbers.split('.') if part] or [99]

    def __lt__(self, other: Any) -> bool:
        return self.parts < other.parts

    def __ge__(self, other: Any) -> bool:
        return self.parts >= other.parts


def _absent_modules() -> dict[str, types.ModuleType]:
    version = types.ModuleType('distutils.version')
    version.LooseVersion = _LooseVersion  # type: ignore
    # Needed by the HTTP transport alone, which is not used.
    cgi = types.ModuleType('cgi')
    cgi.parse_header = None  # type: ignore
    return {
        'distutils': types.ModuleType('distutils'),
        'distutils.version': version,
        'cgi': cgi,
    }


@contextlib.contextmanager
def _supplied() -> Iterator[None]:
    moved = [name for name in _MOVED if not hasattr(collections, name)]
    absent = _absent_modules()
    for name in moved:
        setattr(collections, name, getattr(collections.abc, name))
    collections.namedtuple = _namedtuple
    present = {
        name: sys.modules[name] for name in absent if name in sys.modules
    }
    sys.modules.update(absent)
    try:
        yield
    finally:
        collections.namedtuple = _plain_namedtuple
        for name in moved:
            delattr(collections, name)
        for name in absent:
            sys.modules.pop(name, None)
        sys.modules.update(present)


def load() -> Any:
    """Return the ``riak`` module.

    :raises ImportError: it is not installed
    """
    with _supplied():
        module = importlib.import_module('riak')
        transport = importlib.import_module('riak.transports.tcp.transport')
    # The client's own reads nothing but three numbers.
    transport.TcpTransport._server_version = lambda self: (
        self.get_server_info()['server_version']
    )
    messages = module.pb.messages
    for code in (messages.MSG_CODE_GET_RESP, messages.MSG_CODE_PUT_RESP):
        messages.MESSAGE_CLASSES[code] = responses.Answer
    return module
