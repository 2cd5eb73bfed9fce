# SPDX-License-Identifier: Apache-2.0
"""The operator guide, containers, Ansible and kolla."""
