# SPDX-License-Identifier: Apache-2.0
"""The tests. ``CONTRIBUTING.rst`` describes the directories and markers."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
"""The top directory of the repository."""
