# SPDX-License-Identifier: Apache-2.0

import pytest

from tests.model import checks


@pytest.fixture
def impatient(monkeypatch):
    """Do not wait long for a state that a bug makes impossible."""
    monkeypatch.setattr(checks, 'SETTLE_SECONDS', 60)
