# SPDX-License-Identifier: Apache-2.0
"""An in-process Riak cluster: a model of the ring and servers for its
protocol.
"""

from tests.support.riak.cluster import RiakCluster

__all__ = ['RiakCluster']
