# SPDX-License-Identifier: Apache-2.0
"""Metadata in an SQLite file: the embedded default, one file per node.

- ``engine``; ``file``: made, recognised, refused, lent; ``rows``: its entries
- ``wanted``, ``puts``: writes of several processes in one transaction
"""
