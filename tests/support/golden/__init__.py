# SPDX-License-Identifier: Apache-2.0
"""The generator of the golden files; see ``tests/data/golden/README.rst``."""
