# SPDX-License-Identifier: Apache-2.0
"""Fixtures shared by the modules that run Glance's own tests."""

import copy
import json

import pytest
from jsonschema import validators
from oslo_policy import policy

_VALIDATOR = validators.validator_for({})
_CHECKED = set()


@pytest.fixture(autouse=True)
def cheap_libraries(monkeypatch):
    """Avoid work that two libraries repeat for each request.

    This work took half the time of Glance's functional tests, and is not under
    test: oslo.policy deep-copies the same rules on every check, and jsonschema
    validates Glance's schemas before each use.
    """
    monkeypatch.setattr(
        policy.RuleDefault,
        '__deepcopy__',
        lambda rule, memo: copy.copy(rule),  # only the rule itself is changed
        raising=False,
    )

    def check_schema(schema, check=_VALIDATOR.check_schema, **options):
        text = json.dumps(schema, sort_keys=True)
        if text not in _CHECKED:
            check(schema, **options)
            _CHECKED.add(text)

    monkeypatch.setattr(_VALIDATOR, 'check_schema', check_schema)
