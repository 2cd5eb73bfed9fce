# SPDX-License-Identifier: Apache-2.0
"""Nodes of one site at one engine, on clocks that agree in nothing but their
pace, and that tests turn."""

import itertools

from glance_geo.core.interfaces.backend import Entry, PutResult, Trait
from glance_geo.core.topology import Address, node_name
from glance_geo.db.records.local_state import LocalStateStore
from glance_geo.db.records.node_registry import BackendNodeRegistry

NAMES = [node_name('paris', node) for node in ('a', 'b', 'c')]


class Siblings:
    """A dictionary that takes every put, as much of it as notes need."""

    traits = frozenset((Trait.SIBLINGS, Trait.SHARED))

    def __init__(self):
        self._values = {}
        self._dots = itertools.count()

    def get(self, key):
        found = self._values.get(key)
        return found and Entry(tuple(found.values()), 0, frozenset(found))

    def put(self, key, value, token, terms):
        found = self._values.setdefault(key, {})
        for dot in token or ():
            found.pop(dot, None)
        found[next(self._dots)] = value
        return PutResult(0, self.get(key) if len(found) > 1 else None)


class Interrupted:
    """An engine at which something may happen before a write.

    :ivar meanwhile: does, once
    """

    def __init__(self, engine):
        self._engine = engine
        self.meanwhile = None

    def __getattr__(self, name):
        return getattr(self._engine, name)

    def _interrupt(self):
        happens, self.meanwhile = self.meanwhile, None
        if happens:
            happens()

    def put(self, *what, **how):
        self._interrupt()
        return self._engine.put(*what, **how)

    def delete(self, *what, **how):
        self._interrupt()
        return self._engine.delete(*what, **how)


class Nodes:
    """Nodes, and the time."""

    def __init__(self, engine):
        self.engine = Interrupted(engine)
        self.notes = LocalStateStore(self.engine, 'paris')
        self.now = 0.0
        self.behind = {}
        self.nodes = {}

    def start(self, name, place=None):
        """Start a node, again if it runs."""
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
