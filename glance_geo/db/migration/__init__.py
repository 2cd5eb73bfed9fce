# SPDX-License-Identifier: Apache-2.0
"""Metadata from one store to another.

- ``opening`` what is to be copied; ``copying``: moves and compares;
  ``reading``: what is only read
- ``metadef_files``: the definitions that Glance ships
"""
