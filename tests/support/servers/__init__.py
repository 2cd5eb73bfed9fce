# SPDX-License-Identifier: Apache-2.0
"""Databases and other real servers, and proxies that inject faults."""
