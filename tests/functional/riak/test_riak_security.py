# SPDX-License-Identifier: Apache-2.0
"""TLS, logins and grants, against simulated Riak nodes with real TLS."""

import logging
import re
import traceback
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote, urlencode

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Range, Term
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.riak import address, security
from tests import ROOT
from tests.support.riak import RiakCluster
from tests.support.riak.security import Security, messages, server_context
from tests.support.servers.certificates import Authority
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults

PASSWORD = 'hidden/ä@1'
GRANT = re.compile(r'riak admin security grant \S+ on \S+ to \S+')
DOCUMENTED_GRANT = GRANT.search((ROOT / 'doc/source/riak.rst').read_text())[0]


@pytest.fixture(scope='module')
def keys(tmp_path_factory):
    directory = tmp_path_factory.mktemp('keys')
    for ca in ('ours', 'foreign'):
        authority = Authority(directory / ca)
        for name in ('node', 'glance', 'nova'):
            authority.issue(name)
        authority.issue('elsewhere', '192.0.2.1')
    (directory / 'password').write_text(f'{PASSWORD}\n')
    return directory


def serving(keys, certificate):
    return server_context(keys / certificate, keys / 'ours/ca.crt')


@pytest.fixture
def riak(keys):
    with RiakCluster(3) as cluster:
        cluster.security = Security(
            [serving(keys, 'ours/node')] * 3, {'glance': PASSWORD}
        )
        cluster.security.grant(DOCUMENTED_GRANT)
        yield cluster


@pytest.fixture
def url(riak, keys):
    def build(*nodes, password=PASSWORD, certificate=None, **options):
        options.setdefault('ca_file', keys / 'ours/ca.crt')
        if certificate:
            options['cert_file'] = keys / f'{certificate}.crt'
            options['key_file'] = keys / f'{certificate}.key'
        query = urlencode({k: v for k, v in options.items() if v})
        login = f'glance:{quote(password, safe="")}' if password else 'glance'
        return riak.url(*nodes, options=query).replace('//', f'//{login}@', 1)

    return build


def use(url):
    """Send every kind of request that the backend has."""
    backend = open_backend(url)
    try:
        backend.put('image/1', b'value', None, (Term('images', b'1'),))
        assert backend.get('image/1').values == (b'value',)
        assert backend.scan_and_get([Range('images')])[0] == [
            [(b'1', 'image/1')]
        ]
        assert [key for key, _ in backend.entries()] == ['image/1']
        backend.delete('image/1')
    finally:
        backend.close()


def startup_error(url):
    with pytest.raises(errors.ConfigurationInvalid) as caught:
        open_backend(url)
    assert 'hidden' not in ''.join(traceback.format_exception(caught.value))
    return str(caught.value)


def test_password_login(url, keys):
    use(url())
    use(url(password=None, password_file=keys / 'password'))
    assert 'hidden' not in repr(address.parse(url()))


def test_certificate_login(riak, url):
    riak.security.users['glance'] = None
    use(url(password=None, certificate='ours/glance'))


@pytest.mark.parametrize(
    'certificate,text',
    [
        (None, 'rejected the login'),
        ('ours/nova', 'common name must be the user name'),
        ('foreign/glance', 'rejected the TLS handshake.*ssl.cacertfile'),
    ],
)
def test_an_unsuitable_client_certificate(riak, url, certificate, text):
    riak.security.users['glance'] = None
    error = startup_error(url(password=None, certificate=certificate))
    assert re.search(text, error)


def test_a_wrong_password_is_reported_although_riak_delays_it(riak, url):
    riak.security.delay = 2.5  # longer than the timeout, as Riak's 5 seconds
    error = startup_error(url(password='hidden-wrong', timeout=1.5))
    assert 'rejected the login' in error
    assert riak.calls.count(messages.MSG_CODE_AUTH_REQ) == 1


@pytest.mark.parametrize(
    'certificate,options,text',
    [
        ('foreign/node', {}, 'not trusted'),
        ('ours/node', {'ca_file': None}, 'not trusted'),
        ('ours/elsewhere', {}, 'not trusted: IP address mismatch'),
    ],
)
def test_p7_an_untrusted_server_receives_no_login(
    riak, url, keys, certificate, options, text
):
    riak.security.contexts = [serving(keys, certificate)] * 3
    error = startup_error(url(**options))
    assert text in error and 'ca_file' in error
    assert set(riak.calls) == {messages.MSG_CODE_START_TLS}


def test_p7_a_server_without_tls_receives_no_login(riak, url):
    riak.security = None
    assert 'riak admin security enable' in startup_error(url())
    assert riak.calls == [messages.MSG_CODE_START_TLS]


def test_a_url_without_a_login(riak):
    assert 'the URL has no login' in startup_error(riak.url())


@pytest.mark.parametrize('permission', security.PERMISSIONS)
def test_a_missing_grant_prints_the_command(riak, url, permission):
    riak.security.grants.remove(('glance', 'glance_geo', permission))
    with pytest.raises(
        (errors.ConfigurationInvalid, errors.BackendRefused),
        match=f'lacks the permission {permission}',
    ) as caught:
        use(url())
    assert GRANT.search(str(caught.value))[0] == DOCUMENTED_GRANT


def test_a_node_with_a_bad_certificate_is_logged_and_skipped(
    riak, url, keys, caplog
):
    riak.security.contexts[0] = serving(keys, 'ours/elsewhere')
    with caplog.at_level(logging.DEBUG):
        use(url())
    assert caplog.text.count('is not trusted') == 1
    assert 'hidden' not in caplog.text


def test_a_killed_node_is_an_outage_and_a_restart_costs_nothing(riak, url):
    backend = open_backend(url(0))
    for _ in range(3):
        riak.kill(0)
        riak.start(0)
        assert backend.get('image/1') is None
    riak.kill(0)
    with pytest.raises(errors.BackendUnavailable):
        backend.get('image/1')
    backend.close()


def test_a_batch_shares_connections_while_a_login_is_slow(riak, url):
    backend = open_backend(url(0, timeout=60))
    backend.get('image/0')
    riak.calls.clear()
    with ThreadPoolExecutor(1) as thread, riak.security.login_lock:
        batch = thread.submit(
            backend.get_many, [f'image/{n}' for n in range(40)]
        )
        # One request belongs to the connection that is logging in.
        until(lambda: riak.calls.count(messages.MSG_CODE_GET_REQ) >= 39, 30)
        assert riak.calls.count(messages.MSG_CODE_AUTH_REQ) <= 1
    assert batch.result() == {}
    backend.close()


def test_waiting_for_a_hung_node_is_not_repeated_per_request(riak, url):
    backend = open_backend(url(0, timeout=0.5), read_only=True)
    riak.ring.hung = {0}
    with ThreadPoolExecutor(16) as threads:
        requests = [threads.submit(backend.get, 'image/1') for _ in range(16)]
    riak.ring.hung = set()
    for request in requests:
        assert isinstance(request.exception(), errors.BackendUnavailable)
    assert riak.calls.count(messages.MSG_CODE_START_TLS) < 16
    backend.close()


def test_a_connection_with_a_failed_login_is_not_reused(riak, url):
    backend = open_backend(url(0))
    riak.security.users['glance'] = 'changed'
    riak.kill(0)
    riak.start(0)
    with pytest.raises(errors.BackendRefused, match='rejected the login'):
        backend.get('image/1')
    riak.security.users['glance'] = PASSWORD
    assert backend.get('image/1') is None
    backend.close()


@pytest.mark.parametrize(
    'template,text',
    [
        ('riak://:hidden@h', 'no user name'),
        ('riak://h?ca_file={0}/ours/ca.crt', 'no user name'),
        ('riak://u@h?ca_file={0}/missing', 'cannot load ca_file.*No such'),
        ('riak://u@h?ca_file={0}/password', 'cannot load ca_file.*PEM'),
        ('riak://u@h?key_file={0}/ours/nova.key', 'also needs cert_file'),
        (
            'riak://u@h?cert_file={0}/ours/glance.crt'
            '&key_file={0}/ours/nova.key',
            'must match',
        ),
    ],
)
def test_incomplete_settings(keys, template, text):
    assert re.search(text, startup_error(template.format(keys)))
