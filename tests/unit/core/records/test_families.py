# SPDX-License-Identifier: Apache-2.0
"""Names of record fields that belong to a family, such as properties."""

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records import families

FAMILIES = [
    value
    for value in vars(families).values()
    if isinstance(value, families.Family)
]


@given(st.sampled_from(FAMILIES), st.text())
def test_any_name_round_trips(family, name):
    field = family.field(name)
    assert [candidate for candidate in FAMILIES if candidate.has(field)] == [
        family
    ]
    assert family.name(field) == name
    assert list(family.of({field: 1, 'name': 2, 'data': 3})) == [(name, 1)]


def test_a_field_of_no_family_keeps_its_name():
    assert families.PROPERTIES.name('min_disk') == 'min_disk'
