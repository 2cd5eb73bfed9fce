# SPDX-License-Identifier: Apache-2.0
"""Randomized multi-site histories of user operations and faults, verified by a
checker that knows only which writes were acknowledged.

``generate`` produces steps. ``operations`` and ``faults`` execute them in a
``world`` of real backends, data APIs and peer RPCs. ``model`` tracks the
acknowledged writes and which site received them, ``views`` reads the state
that users see, and ``checker`` compares the two. ``history`` runs a history
and shrinks it if it fails.
"""
