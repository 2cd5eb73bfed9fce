# SPDX-License-Identifier: Apache-2.0
"""Implementation of ``tools/study``: simulate hundreds of sites at once.

The simulation uses the package's real record store, replication and
maintenance code, with a simulated network and clock. ``evaluation`` and
``history`` study real sites instead. They send requests through ``users`` and
run their labs in a ``scratch`` directory.
"""
