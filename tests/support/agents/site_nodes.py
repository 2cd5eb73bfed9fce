# SPDX-License-Identifier: Apache-2.0
"""Nodes of one site on a shared backend, with skewed, manual clocks."""

import itertools

from glance_geo.core.interfaces.backend import Entry, PutResult, Trait
from glance_geo.core.topology import Address, node_name
from glance_geo.db.records.local_state import LocalStateStore
from glance_geo.db.records.node_registry import BackendNodeRegistry

NAMES = [node_name('paris', node) for node in ('a', 'b', 'c')]


class Siblings:
    """A minimal backend for local state that keeps concurrent puts as
    siblings.
    """

    traits = frozenset((Trait.SIBLINGS, Trait.SHARED))

    def __init__(self):
        self._values = {}
        self._dots = itertools.count()

    def get(self, key):
        siblings = self._values.get(key)
        return siblings and Entry(
            tuple(siblings.values()), 0, frozenset(siblings)
        )

    def put(self, key, value, token, terms):
        siblings = self._values.setdefault(key, {})
        for dot in token or ():
            siblings.pop(dot, None)
        siblings[next(self._dots)] = value
        return PutResult(0, self.get(key) if len(siblings) > 1 else None)


class Interrupted:
    """A backend wrapper that can run a callback just before a write.

    :ivar meanwhile: called once, before the next write
    """

    def __init__(self, backend):
        self._backend = backend
        self.meanwhile = None

    def __getattr__(self, name):
        return getattr(self._backend, name)

    def _interrupt(self):
        callback, self.meanwhile = self.meanwhile, None
        if callback:
            callback()

    def put(self, *what, **how):
        self._interrupt()
        return self._backend.put(*what, **how)

    def delete(self, *what, **how):
        self._interrupt()
        return self._backend.delete(*what, **how)


class Nodes:
    """A group of nodes and their simulated time."""

    def __init__(self, backend):
        self.backend = Interrupted(backend)
        self.notes = LocalStateStore(self.backend, 'paris')
        self.now = 0.0
        self.behind = {}
        self.nodes = {}

    def start(self, name, place=None):
        """Start or restart a node."""
        self.behind[name] = 1000.0 * len(self.behind)
        node = BackendNodeRegistry(
            self.notes,
            name,
            place or f'host of {name}',
            clock=lambda: self.now - self.behind[name],
            sleep=self.wait,
        )
        node.join(Address('10.0.0.1', 9494))
        self.nodes[name] = node
        return node

    def wait(self, seconds):
        self.now += seconds

    @property
    def leaders(self):
        return [name for name, node in self.nodes.items() if node.is_leader]
