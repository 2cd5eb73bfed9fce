# SPDX-License-Identifier: Apache-2.0
"""Transfers of image data between sites."""
