# SPDX-License-Identifier: Apache-2.0
"""Metadata in tables of a CockroachDB, over SQLAlchemy Core.

- ``engine`` on ``transactions``, which are made again when they lose against
  others; ``tables``: three, beside Glance's own
- ``ranges``: the index, read; ``writes``: what a put does in its transaction
"""
