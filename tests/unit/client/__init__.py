# SPDX-License-Identifier: Apache-2.0
"""Tests of the plugin for the ``openstack`` client."""
