# SPDX-License-Identifier: Apache-2.0
"""Shared test helpers: sites, servers, stores and records."""
