# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for SQLite: the embedded default, with one file per node.

- ``backend``: the backend class
- ``file``: creates, validates and connects to the database file
- ``rows``: row encoding and checksums
- ``writes``: writes an entry together with its index rows
"""
