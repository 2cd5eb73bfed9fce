# SPDX-License-Identifier: Apache-2.0
"""The rights of edge sites, and recovery from a stolen one."""
