# SPDX-License-Identifier: Apache-2.0
"""The ``ipfs`` store, with real Kubo nodes."""
