# SPDX-License-Identifier: Apache-2.0
"""The evaluation over a WAN: ``tools/study wan``, ``report`` and ``compare``.

A cell is one measurement: one of the ``scenarios`` (or ``rally``) on one of
the ``clouds`` (or a ``testbed``). ``matrix`` defines and selects the cells,
``running`` runs them and ``results`` stores them. ``figures`` aggregates the
cells, ``findings`` draws conclusions, and ``report`` writes them with
``plots``.
"""
