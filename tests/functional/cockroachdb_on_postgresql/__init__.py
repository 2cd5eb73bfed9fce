# SPDX-License-Identifier: Apache-2.0
"""The CockroachDB dialect, with PostgreSQL in place of the server."""
