# SPDX-License-Identifier: Apache-2.0
"""Keystone users and ``openstack``, at sites that the modules share."""
