# SPDX-License-Identifier: Apache-2.0
"""A peer that includes deletion markers in its pages of records."""

import contextlib

from tests.support.records.batched_audits import Link


class Marked(Link):
    """A peer that sends deletion markers to new sites, as a server does."""

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **continuation):
        if not vector.keys() & self.origin.replication.vector().keys():
            continuation.setdefault('marked', b'')
        with super().records(vector, bootstrap, **continuation) as frames:
            yield frames
