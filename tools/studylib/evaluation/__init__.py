# SPDX-License-Identifier: Apache-2.0
"""The evaluation over a WAN: ``tools/study wan``, ``report`` and ``compare``.

``matrix`` says which cells there are and which to run, ``running`` runs them
and ``results`` keeps them. A cell is one of ``scenarios`` (or ``rally``) on
one of ``clouds`` (or a ``testbed``). ``findings`` reads answers from the
cells, by way of ``figures``; ``report`` writes them, with ``plots``.
"""
