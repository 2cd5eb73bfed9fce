# SPDX-License-Identifier: Apache-2.0
"""Replication of metadata: conflicts, audits and quarantine."""
