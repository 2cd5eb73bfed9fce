# SPDX-License-Identifier: Apache-2.0
"""The real Nova, Cinder, Horizon and Ceph against real sites."""
