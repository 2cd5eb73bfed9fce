# SPDX-License-Identifier: Apache-2.0
"""What clients of real sites were told, and whether it can all be true.

``events`` is the record, which ``clients`` write while one of ``nemeses``
strikes (``runs``). ``checker`` and ``register`` judge it; they know nothing
of glance_geo's code.
"""
