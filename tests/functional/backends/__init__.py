# SPDX-License-Identifier: Apache-2.0
"""Metadata in SQLite, Redis and SQL servers, with faults."""
