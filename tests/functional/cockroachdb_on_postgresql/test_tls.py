# SPDX-License-Identifier: Apache-2.0
"""Operator-visible errors for TLS client certificates and unsupported servers.

The tests use a PostgreSQL that requires certificates: see
tests/support/servers/cockroach.py.
"""

import os
import shutil
import signal

import pytest
from sqlalchemy.engine import make_url

from tests.support.servers import cockroach
from tests.support.servers.certificates import Authority
from tests.support.sites.schema_commands import configuration, run

pytestmark = pytest.mark.real_servers


@pytest.fixture(scope='module')
def keys(tmp_path_factory):
    authority = Authority(tmp_path_factory.mktemp('keys') / 'ours')
    for name in ('node', 'root'):
        authority.issue(name)
    return authority


@pytest.fixture(scope='module')
def guarded(keys):
    """The URL of a database that accepts only certificate authentication."""
    server = cockroach.PostgreSQL()
    try:
        url = make_url(cockroach.plain(server.database()))
        for name, mode in (('node.crt', 0o644), ('node.key', 0o600)):
            target = server._data / name
            shutil.copy(keys.certificate.with_name(name), target)
            target.chmod(mode)
            if os.getuid() == 0:
                shutil.chown(target, 'postgres', 'postgres')
        shutil.copy(keys.certificate, server._data / 'ca.crt')
        (server._data / 'ca.crt').chmod(0o644)
        with open(server._data / 'postgresql.auto.conf', 'a') as file:
            file.write(
                "ssl = on\nssl_cert_file = 'node.crt'\n"
                "ssl_key_file = 'node.key'\nssl_ca_file = 'ca.crt'\n"
            )
        (server._data / 'pg_hba.conf').write_text('hostssl all all all cert\n')
        server._process.send_signal(signal.SIGHUP)
        yield url
    finally:
        server.stop()


def with_files(url, client=None, **files):
    """Return a URL that verifies the server.

    :param client: path of the client's certificate and key, without suffix
    """
    if client:
        files |= {'sslcert': f'{client}.crt', 'sslkey': f'{client}.key'}
    return url.update_query_dict(
        {
            'sslmode': 'verify-full',
            **{name: str(path) for name, path in files.items()},
        }
    )


def run_db_check(tmp_path, url):
    """Run ``db check``; return (exit code, output). Errors must be one
    line.
    """
    result = run(
        'glance-geo',
        configuration(tmp_path, url.render_as_string(hide_password=False)),
        'db',
        'check',
    )
    assert len(result.stderr.strip().splitlines()) <= 1, result.stderr
    return result.returncode, result.stdout + result.stderr


def test_p7_a_client_certificate_is_accepted(tmp_path, guarded, keys):
    client = keys.certificate.with_name('root')
    code, text = run_db_check(
        tmp_path, with_files(guarded, client, sslrootcert=keys.certificate)
    )
    assert code == 2 and 'db sync' in text


def test_p7_a_client_without_a_certificate_is_rejected(
    tmp_path, guarded, keys
):
    code, text = run_db_check(
        tmp_path, with_files(guarded, sslrootcert=keys.certificate)
    )
    assert code == 1 and 'certificate' in text


def test_p7_a_client_certificate_of_another_ca_is_rejected(
    tmp_path, guarded, keys
):
    other = Authority(tmp_path / 'theirs').issue('root')
    code, text = run_db_check(
        tmp_path, with_files(guarded, other, sslrootcert=keys.certificate)
    )
    assert code == 1 and 'sslcert' in text


def test_p7_a_server_of_another_authority_is_refused(tmp_path, guarded, keys):
    other = Authority(tmp_path / 'theirs')
    client = keys.certificate.with_name('root')
    code, text = run_db_check(
        tmp_path, with_files(guarded, client, sslrootcert=other.certificate)
    )
    assert code == 1 and 'check sslrootcert' in text


@pytest.mark.long
def test_unsupported_servers_are_reported_in_one_line(tmp_path):
    for version, reason in (
        ('CockroachDB CCL v21.2.4 (x86_64)', 'too old'),
        ('PostgreSQL 15.4 on x86_64, compiled', 'is no'),
    ):
        server = cockroach.PostgreSQL()
        try:
            url = make_url(server.database())
            server.execute(
                url.database,
                f"""
                CREATE OR REPLACE FUNCTION crdb.version() RETURNS text
                LANGUAGE sql IMMUTABLE AS $$ SELECT '{version}' $$""",
            )
            code, text = run_db_check(tmp_path, url)
            assert code == 1 and reason in text
        finally:
            server.stop()
