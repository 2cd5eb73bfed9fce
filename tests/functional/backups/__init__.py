# SPDX-License-Identifier: Apache-2.0
"""Backups, restores, and rollbacks of a database."""
