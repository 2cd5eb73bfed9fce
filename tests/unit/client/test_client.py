# SPDX-License-Identifier: Apache-2.0
"""The openstack plugin: help texts, imports and unexpected responses."""

import hashlib
import shlex
import subprocess
import sys
from importlib import metadata
from types import SimpleNamespace

import pytest
import requests
from keystoneauth1 import access, fixture, session

from glance_geo_client import api, cells, errors
from glance_geo_client.scope import (
    download,
    grammar,
    hook,
    sites,
    write_commands,
)

OURS = metadata.entry_points(group='openstack.image_geo.v1')
IMAGE = '7c1d9a52-3f0e-4b8a-9d41-6e2f5a8c0b17'
DATA = bytes(range(250)) * 4


def test_each_help_has_examples_that_parse():
    assert OURS
    for entry in OURS:
        command, name = entry.load()(None, None), entry.name.replace('_', ' ')
        parser = command.get_parser(name)
        assert command.examples, name
        assert '--max-width' not in parser.format_help()
        for example in command.examples:
            assert f'\n  openstack {example}\n' in parser.format_help()
            assert example.startswith(name)
            parser.parse_args(shlex.split(example.removeprefix(name)))


def test_the_plugin_needs_no_glance():
    code = (
        'import sys\n'
        'sys.modules.update(glance=None, glance_geo=None, glance_store=None)\n'
        'import glance_geo_client.plugin, '
    )
    modules = ', '.join(entry.module for entry in OURS)
    subprocess.run([sys.executable, '-c', code + modules], check=True)


def test_every_command_that_writes_can_wait():
    for entry in (*OURS, *metadata.entry_points(group='openstack.image.v2')):
        name = entry.name.replace('_', ' ')
        if name.startswith('image') and name.endswith(
            ('create', 'set', 'delete')
        ):
            assert hook.runner(name) is write_commands.run
        if hook.runner(name) is write_commands.run:
            parser = entry.load()(None, None).get_parser(name)
            assert '[--wait]' in hook.add_wait_options(parser).format_usage()


def test_names_are_stripped_of_terminal_escapes():
    assert cells.Cell('a\x1b[2J\r').human_readable() == 'a?[2J?'


def test_pages_are_followed_but_not_to_other_hosts(requests_mock):
    requests_mock.get(
        'http://a/v2/geo/sites',
        [
            {'json': {'sites': [1], 'next': 'http://evil/?marker=x'}},
            {'json': {'sites': [], 'next': '/v2/geo/sites?marker=y'}},
            {'json': {'sites': [2], 'next': None}},
        ],
    )
    site = api.Api(session.Session(), 'http://a/v2/')
    assert site.items('/geo/sites', 'sites') == [1, 2]
    assert requests_mock.last_request.qs['marker'] == ['y']


@pytest.mark.parametrize(
    'answer, expected_text',
    [
        ({'status_code': 404}, 'does not serve /v2/geo: ask its operator'),
        ({'status_code': 502, 'text': '<h1>Bad\nGateway</h1>'}, '^Bad Gate'),
        ({'text': 'a portal'}, 'not a JSON object'),
        ({'json': {'sites': [], 'next': '?marker=x'}}, 'same page twice'),
        ({'exc': requests.ReadTimeout}, 'timed out after 120 s'),
    ],
)
def test_unexpected_responses_are_explained(
    requests_mock, answer, expected_text
):
    requests_mock.get('http://a/v2/geo/sites', **answer)
    with pytest.raises(errors.ClientError, match=expected_text):
        api.Api(session.Session(), 'http://a').items('/geo/sites', 'sites')


def within(scope, names='abc'):
    """Return the sites of a scope for a user at site b."""
    token = fixture.V3Token()
    service = token.add_service('image')
    for name in names:
        service.add_endpoint('public', f'http://{name}', name)
    manager = SimpleNamespace(
        auth_ref=access.create(body=token),
        session=session.Session(),
        interface='public',
        region_name='b',
    )
    return sites.Sites(manager, grammar.parse(scope), 10)


def test_zones_and_distances_come_from_any_site(requests_mock, capsys):
    listed = [
        {'name': 'a', 'zone': 'eu', 'state': 'alive', 'rtt_ms': 50},
        {'name': 'b', 'zone': 'eu', 'state': 'down', 'rtt_ms': None},
        {'name': 'c', 'zone': None, 'state': 'alive', 'rtt_ms': 0},
        {'name': 'd', 'zone': 'eu', 'state': 'retired', 'rtt_ms': 1},
    ]
    requests_mock.get('http://a/v2/geo/sites', json={'sites': listed})
    assert within('e?').chosen == ['b', 'a']
    assert within('around(c, 49ms)').chosen == ['c']
    near = within('around(c, 50ms)')
    assert near.chosen == ['c', 'a'] and not near.report()
    assert capsys.readouterr().err.startswith('b: skipped')


def test_regions_are_selected_by_either_spelling(requests_mock):
    regions = 'Paris', 'RegionOne'
    assert within('paris & RegionOne', regions).chosen == [
        'paris',
        'regionone',
    ]
    assert not requests_mock.called  # so it works while the sites are down
    listed = [
        {'name': name, 'zone': None, 'state': 'alive', 'rtt_ms': 5}
        for name in ('paris', 'regionone')
    ]
    requests_mock.get('/v2/geo/sites', json={'sites': listed})
    assert within('Region*', regions).chosen == ['regionone']
    assert within('around(Paris, 5ms)', regions).chosen[1:] == ['regionone']
    assert 'from=paris' in requests_mock.last_request.url


def test_regions_with_the_same_site_name_are_not_confused():
    selection = within('a_1 & b', ['a_1', 'a-1', 'b'])
    assert list(selection.run_on_selected(lambda site: None)) == ['b']
    assert 'a-1, a_1' in str(selection.failed['a-1'])


def test_five_hundred_sites_with_the_same_failure_take_one_line(capsys):
    def fail(site):
        raise errors.RequestRejected('not yours', 403)

    names = [f's{number}' for number in range(500)]
    selection = within('&'.join(names), names)
    assert not selection.run_on_selected(fail) and not selection.report()
    assert capsys.readouterr().err == f'{", ".join(names)}: not yours\n'


@pytest.mark.parametrize(
    'answer, is_repeated',
    [
        ({'status_code': 403}, True),
        ({'status_code': 504}, False),
        ({'exc': requests.ConnectionError}, False),
    ],
)
def test_possibly_applied_write_is_not_retried(
    requests_mock, answer, is_repeated
):
    class Write:
        app, cmd_name = SimpleNamespace(), 'image set'

        def take_action(self, parsed_args):
            self.app.client_manager.image_geo.call('POST', '/images')

    requests_mock.get('/v2/images', json={})
    requests_mock.post('http://a/v2/images', **answer)
    second = requests_mock.post('http://b/v2/images', json={'id': IMAGE})
    arguments = (
        Write(),
        SimpleNamespace(wait=False, wait_timeout=1),
        within('a|b'),
    )
    if is_repeated:
        assert write_commands.run(*arguments) == 0
    else:
        with pytest.raises(
            errors.ClientError, match='may have been partly applied'
        ):
            write_commands.run(*arguments)
    assert second.called == is_repeated


@pytest.fixture
def save(requests_mock, tmp_path, monkeypatch):
    """Return a function that downloads and reports the requested ranges."""
    monkeypatch.setattr(download, '_RANGE', 300)
    image = {
        'id': IMAGE,
        'status': 'active',
        'size': len(DATA),
        'os_hash_algo': 'sha512',
        'os_hash_value': hashlib.sha512(DATA).hexdigest(),
    }
    requests_mock.get('/v2/images', json={})
    requests_mock.get(f'/v2/images/{IMAGE}', json=image)

    def run(scope, **data_by_site):
        requested = []

        def content(request, context):
            part = request.headers.get('Range', 'bytes=0-999')
            first, last = map(int, part[6:].split('-'))
            context.status_code = 206 if 'Range' in request.headers else 200
            requested.append(f'{request.hostname}{first}')
            return data_by_site[request.hostname][first : last + 1]

        requests_mock.get(f'/v2/images/{IMAGE}/file', content=content)
        arguments = SimpleNamespace(
            image=IMAGE, filename=str(tmp_path / 'out')
        )
        return download.run(None, arguments, within(scope)), ' '.join(
            sorted(requested)
        )

    return run


@pytest.mark.parametrize(
    'scope, first, asked',
    [
        ('a | b', 1000, 'a0'),
        ('a | b', 700, 'a0 b700'),
        ('a & b', 1000, 'a0 a600 b300 b800'),
        ('a & b', 700, 'a0 a600 b300 b600 b800'),
    ],
)
def test_download_resumes_at_the_point_of_failure(
    save, tmp_path, scope, first, asked
):
    assert save(scope, a=DATA[:first], b=DATA) == (0, asked)
    assert (tmp_path / 'out').read_bytes() == DATA


def test_p2_failed_download_leaves_no_wrong_file(save, tmp_path):
    with pytest.raises(errors.ClientError, match='sha512'):
        save('a & b', a=DATA, b=DATA[::-1])
    assert not (tmp_path / 'out').exists()
    assert save('a', a=DATA[:700])[0] == 1
    assert not (tmp_path / 'out').exists()
    (tmp_path / 'out').write_text('earlier')
    assert save('a', a=b'')[0] == 1
    assert (tmp_path / 'out').read_text() == 'earlier'
