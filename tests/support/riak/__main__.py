# SPDX-License-Identifier: Apache-2.0
"""``python -m tests.support.riak`` runs five nodes and prints the URL for
``metadata_backend``.
"""

import threading

from tests.support.riak import RiakCluster

print(RiakCluster(5).url(), flush=True)
threading.Event().wait()
