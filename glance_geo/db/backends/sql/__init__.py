# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for SQL servers, built on SQLAlchemy Core.

- ``backend``: the backend class
- ``transactions``: runs transactions and retries them after conflicts
- ``scratch``: a temporary schema or database for ``glance-geo backend verify``
- ``tables``: the three tables
- ``generations``: detects a failover or a restart of the server
- ``ranges``: index range queries
- ``writes``: the statements of each write transaction
"""
