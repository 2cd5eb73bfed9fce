# SPDX-License-Identifier: Apache-2.0
"""A peer that includes deletion markers in its pages of records."""

import contextlib

from tests.support.batched_audits import Link


class Marked(Link):
    """A peer that sends deletion markers to new sites, as a server does."""

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **going_on):
        if not vector.keys() & self.origin.replication.vector().keys():
            going_on.setdefault('marked', b'')
        with super().records(vector, bootstrap, **going_on) as frames:
            yield frames
