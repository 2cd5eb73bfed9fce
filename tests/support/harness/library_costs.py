# SPDX-License-Identifier: Apache-2.0
"""Avoid work that two libraries repeat in each of Glance's requests.

oslo.policy deep-copies the same rules for every enforcer, and jsonschema
validates Glance's schemas before each use. This takes half the time of
Glance's startup and of its requests, and is not under test.
"""

import copy
import json

from jsonschema import validators
from oslo_policy import policy

_VALIDATOR = validators.validator_for({})
_CHECKED = set()


def _check_schema_once(schema, check=_VALIDATOR.check_schema, **options):
    text = json.dumps(schema, sort_keys=True)
    if text not in _CHECKED:
        check(schema, **options)
        _CHECKED.add(text)


def reduce():
    """Patch both libraries for the rest of this process."""
    # An enforcer changes only the rule itself, and not the rule's checks.
    policy.RuleDefault.__deepcopy__ = lambda rule, memo: copy.copy(rule)
    _VALIDATOR.check_schema = _check_schema_once
