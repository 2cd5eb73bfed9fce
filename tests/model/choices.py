# SPDX-License-Identifier: Apache-2.0
"""The decisions within a step, which a stored history can state by name."""

import random


class Choices(random.Random):
    """The source of one step's decisions.

    An action takes each decision that changes its meaning from ``pick``. The
    methods of ``Random`` are for details, such as the bytes of an image.

    :param stated: the decisions that the step states, by name
    :param is_random: draw the other decisions and add them to ``stated``,
        instead of taking their first option
    """

    def __init__(self, seed, stated, is_random=False):
        super().__init__(seed)
        self._seed, self._stated, self._is_random = seed, stated, is_random

    def pick(self, name, options):
        """Return a decision. List the most ordinary option first."""
        if self._is_random and name not in self._stated:
            rng = random.Random(f'{self._seed} {name}')
            self._stated[name] = rng.choice(options)
        return self._stated.get(name, options[0])

    def one_in(self, name, count):
        """Return a decision that is rarely true."""
        return self.pick(name, (*(count - 1) * [False], True))

    def pick_node(self, name, nodes):
        """Return one of some nodes, or None if there is none.

        A shortened history can state a node that is not among them.
        """
        by_name = {node.name: node for node in nodes}
        if not by_name:
            return None
        stated = self.pick(name, list(by_name))
        at_site = (node for node in nodes if node.site == stated)
        return by_name.get(stated) or next(at_site, nodes[0])
