# SPDX-License-Identifier: Apache-2.0
"""Metadata in Riak, on the simulator or on a real cluster."""
