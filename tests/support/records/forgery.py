# SPDX-License-Identifier: Apache-2.0
"""Records that an honest site does not write."""

import contextlib
from unittest import mock

from glance_geo.core.records import validation


@contextlib.contextmanager
def without_validation():
    """Let local writes store invalid values, as a hostile site would."""
    with mock.patch.object(
        validation, 'check_write', lambda after, changes: None
    ):
        yield
