# SPDX-License-Identifier: Apache-2.0
"""The ``--os-scope`` option, which selects the sites where a command runs.

Modules without I/O:

- ``grammar`` parses a scope expression
- ``selection`` resolves a scope to sites
- ``merge`` combines the results of several sites into one table
- ``changes`` derives from HTTP requests which resources were written

Modules that run commands:

- ``hook`` intercepts commands that have a scope
- ``sites`` discovers the sites and sends requests to them
- ``read_commands``, ``write_commands`` and ``download`` run each kind of
  command
- ``barrier`` waits until a write has been replicated
"""
