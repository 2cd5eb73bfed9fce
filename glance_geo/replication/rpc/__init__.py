# SPDX-License-Identifier: Apache-2.0
"""What the agent answers: other nodes, this node's processes, metrics.

- ``peers``: the application that other nodes call; ``listeners``: where it and
  the others are served
- ``bits``: chunks of images, for other nodes; ``differences``: of chunks from
  those that they have; ``documents``: the forms of requests and answers
- ``giving``: chunks, within the budget of a link
- ``actions``: what commands have it do
- ``http_server``, ``connections``, ``unsent``, ``calls``: HTTP; ``lanes``:
  threads for each kind of work; ``door``, ``refusals``: who has to wait or go
"""
