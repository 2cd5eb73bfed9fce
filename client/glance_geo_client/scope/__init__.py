# SPDX-License-Identifier: Apache-2.0
"""``--os-scope``: at which sites an image command runs.

- Pure: ``grammar`` reads a scope, ``choice`` says which sites it means,
  ``joining`` makes one table of their answers, ``changes`` says what requests
  have written
- ``hook``: takes over a command that has a scope; ``sites``: finds and asks
  the sites
- ``reading``, ``writing``, ``saving``: the kinds of commands; ``barrier``:
  waits until a write has arrived
"""
