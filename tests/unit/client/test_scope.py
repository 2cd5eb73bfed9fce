# SPDX-License-Identifier: Apache-2.0
"""The scope grammar, the selection of sites, and the merging of their
responses.
"""

import contextlib
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo_client import cells, errors
from glance_geo_client.scope import grammar, merge, selection
from glance_geo_client.scope.grammar import Around, Group, parse

SITES = st.sampled_from('abcde')


def scopes(terms):
    return st.recursive(
        terms,
        lambda inner: st.builds(
            Group,
            st.sampled_from('&|%'),
            st.lists(inner, min_size=2, max_size=3).map(tuple),
        ),
        max_leaves=10,
    )


def format_scope(scope, blank=' '):
    if isinstance(scope, Around):
        return f'around({scope.centre},{blank}{scope.rtt_ms}ms)'
    if isinstance(scope, Group):
        parts = (format_scope(part, blank) for part in scope.parts)
        return '(' + f'{blank}{scope.operator}{blank}'.join(parts) + ')'
    return scope


@given(
    scopes(
        st.sampled_from(['paris', 'RegionOne', 'eu-*', 'e[!1-3]', 'around'])
        | st.builds(Around, SITES, st.integers(0, 999).map(lambda n: n / 4))
    ),
    st.sampled_from(['', ' ', '\n\t']),
)
def test_a_scope_round_trips_as_text_and_json(scope, blank):
    text = format_scope(scope, blank)
    assert parse(text) == parse(text.replace('|', '||')) == scope
    assert grammar.configured_scope(json.dumps({'image': text}), {}) == scope


@given(st.text() | st.text('ab&|%(), {}":1'))
def test_parsing_arbitrary_text_raises_only_usage_errors(text):
    with contextlib.suppress(errors.UsageInvalid):
        grammar.configured_scope(text, {})


def test_operators_bind_from_left_to_right():
    assert parse('a | b & c') == parse('(a | b) & c')
    assert parse('a & b | c') == parse('(a & b) | c')
    assert len(parse('&'.join(['a'] * 5000)).parts) == 5000
    assert parse('around(a, 0.5s)') == Around('a', 500)


@pytest.mark.parametrize(
    'text, expected_text',
    [
        ('a &', 'a site at its end'),
        ('a ^ b', 'or % at character 3'),
        ('a,b', 'or % at character 2'),
        ('(a', 'closing parenthesis'),
        ('around(a, 50)', 'a time'),
        ('{"image": 1}', 'not a string'),
        ('{"imgae": "a"}', 'not an OpenStack service type'),
        ('{image}', 'not JSON'),
        pytest.param('(' * 5000, 'nesting', id='deep'),
        pytest.param('a&a|' * 5000 + 'a', 'nesting', id='alternating'),
    ],
)
def test_a_parse_error_names_the_problem(text, expected_text):
    with pytest.raises(errors.UsageInvalid, match=expected_text):
        grammar.configured_scope(text, {})


def test_the_option_overrides_the_environment():
    both = {'OS_SCOPE_IMAGE': 'b', 'OS_SCOPE': 'c'}
    assert grammar.configured_scope('a', both) == 'a'
    assert grammar.configured_scope('', both) is None
    assert grammar.configured_scope(None, both) == 'b'
    assert grammar.configured_scope('{"compute": "a"}', both) == 'b'
    assert (
        grammar.configured_scope(None, {**both, 'OS_SCOPE_IMAGE': ''}) == 'c'
    )
    assert grammar.configured_scope(None, {}) is None


@given(scopes(SITES), st.sets(SITES))
def test_the_chosen_sites_meet_the_scope_whenever_any_can(scope, down):
    def holds(up):
        text = format_scope(scope).replace('%', '&')
        return eval(text, {site: site in up for site in 'abcde'})

    # A site is detected as down only when it is queried.
    failed = set()
    while more := set(selection.select_sites(scope, failed)) & down - failed:
        failed |= more
    answered = set(selection.select_sites(scope, failed)) - down
    up = set('abcde') - down
    assert selection.is_met(scope, failed) == holds(answered) == holds(up)
    assert bool(answered) == bool(up & set(format_scope(scope)))


@pytest.mark.parametrize(
    'text, failed, placed',
    [
        ('a', '', ''),
        ('a | b', 'a', ''),
        ('b & a & b', 'a', 'sites b,a'),
        ('a & (b | c)', 'b', 'sites a,c'),
        ('a & (b | c)', 'bc', 'sites a,b'),
        ('zone', '', 'sites b,c'),
        ('a % zone', '', 'spread a,b,c'),
        ('(a % b) | (a & c)', 'b', 'sites a,c'),
    ],
)
def test_a_scope_is_a_placement(text, failed, placed):
    scope = selection.resolve(parse(text), set('abc'), lambda zone: 'bc')
    assert ' '.join(selection.placement(scope, set(failed)).values()) == placed


def test_an_image_is_not_both_copied_and_spread():
    with pytest.raises(errors.UsageInvalid):
        selection.placement(parse('a % (b & c)'))


@given(st.dictionaries(SITES, st.dictionaries(SITES, SITES), min_size=1))
def test_merged_images_are_unique_and_sorted(held):
    _, rows = merge.images(
        {
            site: (('ID', 'Name'), [*site_images.items()])
            for site, site_images in held.items()
        },
        'name:desc',
    )
    assert sorted(row[0] for row in rows) == sorted(
        set().union(*held.values())
    )
    assert rows == sorted(rows, key=lambda row: row[1], reverse=True)
    for image, name, sites, others in (
        map(cells.raw_value, row) for row in rows
    ):
        assert sites == [site for site in held if image in held[site]]
        assert others == [site for site in sites if held[site][image] != name]


@given(st.dictionaries(SITES, st.lists(SITES), min_size=1))
def test_each_sites_list_can_be_recovered_from_the_merged_list(held):
    _, rows = merge.rows(
        {
            site: (['X'], [[x] for x in site_images])
            for site, site_images in held.items()
        }
    )
    for site, site_images in held.items():
        recovered = [x for x, sites in rows if site in cells.raw_value(sites)]
        assert sorted(recovered) == sorted(site_images)


def test_differences_are_marked_and_tag_order_is_ignored():
    names = 'tags', 'properties'
    answers = {
        'a': (names, (['x', 'y'], {'os': 'linux', 'v': '1'})),
        'b': (names, (['y', 'x'], {'os': 'linux'})),
    }
    _, values = merge.fields(answers, collapse_equal=False)
    assert [value.human_readable() for value in values] == [
        'x, y',
        'os=linux\n* a: v=1\n* b: v=(none)',
        'a, b',
        'properties.v',
    ]
