# SPDX-License-Identifier: Apache-2.0
"""No error or log message shows a password, even if its URL is malformed."""

import os
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

from glance_geo.core import errors, urls
from glance_geo.db.backends import open_backend, scratch_url, server_url
from glance_geo.db.migration import sources

SCHEMES = ('redis', 'rediss+sentinel', 'riak', 'cockroachdb', 'sqlite', 'typo')
# Nothing listens on port 1.
MISTAKES = (
    *(f'u:hidden{mark}hidden@127.0.0.1:1/0' for mark in '/?#@,:[] %&='),
    'u:[hidden]@127.0.0.1:1/0',
    'u:1/hidden@127.0.0.1:1/0',
    'u:hidden\N{ACCOUNT OF}@127.0.0.1:1/0',
    'u:hidden@hidden/hidden@127.0.0.1:1/0',
    'u:hidden@127.0.0.1:port/0',
    'u:hidden@[::1/0',
    'u:hidden127.0.0.1:1/0',
    'u:hidden/0',
    'u@127.0.0.1:1/0?password=hidden&hidden',
    'u@127.0.0.1:1/0?password=hidden@hidden',
    'u@127.0.0.1:1/0?password:hidden',
    'u@127.0.0.1:1/0?password_file=hidden',
)


def open_scratch(url):
    with scratch_url(url, 'scratch'):
        pass


def failure(opener, *arguments):
    with pytest.raises(errors.GeoError) as caught:
        opener(*arguments)
    return ''.join(traceback.format_exception(caught.value))


@pytest.mark.parametrize('scheme', SCHEMES)
def test_p7_backend_errors_have_no_password(scheme, monkeypatch):
    monkeypatch.setenv(
        'SSL_CERT_FILE', os.devnull
    )  # the real file loads slowly
    for url in (
        *(f'{scheme}://{rest}' for rest in MISTAKES),
        f'{scheme}//u:hidden@127.0.0.1:1',
        f'{scheme} ://u:hidden@127.0.0.1:1',
    ):
        assert 'hidden' not in failure(open_backend, url), url
        assert 'hidden' not in failure(open_scratch, url), url


@pytest.mark.parametrize('rest', ['u:hidden/0', 'u:a@hidden@h/0'])
def test_p7_migration_source_errors_have_no_password(rest):
    text = failure(sources.open_source, f'postgresql://{rest}', 'paris')
    assert 'hidden' not in text


def test_p7_a_displayed_url_has_no_password():
    for rest in MISTAKES:
        if '@' in rest:  # otherwise the URL has no valid host
            assert 'hidden' not in urls.without_secrets(f'x://{rest}'), rest
    assert urls.without_secrets('x://u:p@h:1/db?a=b') == 'x://h:1/db'


@pytest.mark.parametrize(
    'settings',
    [
        'metadata_backend = riak://u:a$hidden@h',
        'metadata_backend = sql\n[database]\n'
        'connection = cockroachdb://u:a$hidden@h/db',
    ],
)
def test_p7_a_dollar_sign_does_not_reveal_a_password(tmp_path, settings):
    path = tmp_path / 'glance-api.conf'
    path.write_text(f'[glance_geo]\nsite_name = paris\n{settings}\n')
    program = Path(sys.executable).with_name('glance-geo-agent')
    done = subprocess.run(
        [program, '--config-file', path], capture_output=True, text=True
    )
    assert 'write "$" as %24' in done.stderr
    assert 'hidden' not in done.stdout + done.stderr


def test_a_server_url_is_split_and_decoded():
    url = server_url.parse('x://u%40:a@b%2F@[::1]:7,h/p?k=v%40', 9, ['k'])
    assert (url.username, url.password) == ('u@', 'a@b/')
    assert url.hosts == (('::1', 7), ('h', 9))
    assert (url.path, url.options) == ('/p', {'k': 'v@'})


def test_redis_does_not_ignore_tls_options():
    with pytest.raises(errors.ConfigurationInvalid, match='with rediss'):
        open_backend('redis://h?ca_file=/ca.crt')
