# SPDX-License-Identifier: Apache-2.0
"""Disk images, chunk stores and the disks below them."""
