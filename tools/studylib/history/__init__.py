# SPDX-License-Identifier: Apache-2.0
"""Record the responses to clients of real sites, and check their consistency.

In one of the ``runs``, ``clients`` record ``events`` while one of the
``nemeses`` injects faults. ``checker`` and ``register`` check the history
without using any code of glance_geo.
"""
