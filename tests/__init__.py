# SPDX-License-Identifier: Apache-2.0
"""The tests. ``CONTRIBUTING.rst`` describes the directories and markers."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
"""The top directory of the repository."""

# The tests use the packages of the tools, which are not installed.
sys.path.insert(0, str(ROOT / 'tools'))
