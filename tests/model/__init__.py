# SPDX-License-Identifier: Apache-2.0
"""A model test of the whole product, in simulated time.

A seed generates a cloud and a history of user requests, operator commands and
faults. The test runs the history on the cloud fixture, repairs all faults, and
checks the guarantees. FoundationDB and TigerBeetle are tested in this way.

- ``history``: generates, runs and shortens histories
- ``actions``: the steps of a history
- ``choices``: the decisions within a step
- ``disks``: faults of disks and databases
- ``thief``: the attacks of a stolen edge site
- ``ledger``: the expected state of each image
- ``merging``: concurrent edits, and the merge rules
- ``checks``: compares the cloud with the ledger
- ``health``: compares each node's health with the truth, during faults
- ``events``: counts the rare events that the histories must reach
- ``bugs``: injected bugs that the histories must detect
- ``known_faults``: stored histories

``python -m tests.model SEEDS...`` runs histories outside of pytest.
"""
