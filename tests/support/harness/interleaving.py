# SPDX-License-Identifier: Apache-2.0
"""Run tasks in every possible interleaving of their steps.

This finds races without depending on the timing of threads.
"""

import functools

import greenlet


def step():
    """End the current step, so that other tasks may run."""
    greenlet.getcurrent().parent.switch()


def every_order(begin):
    """Run tasks in every interleaving; return the final worlds.

    A state that several interleavings reach is explored only once.

    :param begin: returns a new world and its tasks. ``world.check()`` is
        called after each step. ``world.state()`` returns everything that later
        steps depend on, apart from each task's step count.
    """
    seen, ends, pending = set(), [], [()]
    while pending:
        order = pending.pop()
        world, tasks = begin()
        running = [greenlet.greenlet(task) for task in tasks]
        for index in order:
            running[index].switch()
        while True:
            world.check()
            runnable = [n for n, task in enumerate(running) if not task.dead]
            done = map(order.count, range(len(tasks)))
            state = (world.state(), *done)
            if state in seen:
                break
            seen.add(state)
            if not runnable:
                ends.append(world)
                break
            pending.extend((*order, index) for index in runnable[1:])
            order = (*order, runnable[0])
            running[runnable[0]].switch()
    return ends


class CachedRecords:
    """A read-only view of a record store that decodes each record once."""

    def __init__(self, records):
        sites = list(records.sites())
        self.sites = lambda: sites
        self.states = lambda keys: [one for one in sites if one.key in keys]
        self.get = functools.cache(records.get)
        self.images_of = functools.cache(records.images_of)
