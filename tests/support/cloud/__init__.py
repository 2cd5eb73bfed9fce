# SPDX-License-Identifier: Apache-2.0
"""The cloud fixture: sites that run as they do in production.

Each node has a configuration file, keys from a CA, a metadata backend and a
chunk store. Its agent is built and started by ``assembly.agent``, with all
tasks and default options. Tests act through ``node.images``, as Glance's users
do, and through ``node.run``, as operators do.

- ``cloud``: the nodes and the links between them
- ``node``: one host, its services and its faults
- ``images``: the requests of Glance's users
- ``replicas``: observes and damages the replicas of images
- ``transfers``: sends and observes block requests
- ``programs``: the processes of a node, and the ``glance-geo`` command
- ``simulation``, ``network``: simulated time and a simulated network
- ``real_time``: threads, sockets and TLS
- ``fixtures``: ``cloud`` and ``make_cloud``
"""
