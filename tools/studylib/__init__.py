# SPDX-License-Identifier: Apache-2.0
"""What ``tools/study`` runs: hundreds of sites in one process.

The records, the exchange between sites and its upkeep are the package's own;
the network and the clock are made up. ``evaluation`` and ``history`` are
studies of real sites, through ``users``, in a ``scratch`` folder.
"""
