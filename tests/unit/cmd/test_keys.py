# SPDX-License-Identifier: Apache-2.0
"""The key commands that an operator runs on the CA host."""

import json
import time

import pytest

from glance_geo.cmd import ca as cmd_ca
from glance_geo.cmd import keys
from glance_geo.core import errors
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.sites.commands import run


@pytest.fixture
def ca_dir(tmp_path):
    """A CA that has issued certificates to three nodes of two sites."""
    directory = tmp_path / 'ca'
    run(cmd_ca.CAInit, '--dir', str(directory))
    for site, node, days in (
        ('paris', 'paris', 700),
        ('rennes', 'a', 20),
        ('rennes', 'b', 40),
    ):
        run(
            cmd_ca.SiteInit,
            site,
            '--node',
            node,
            '--ca-dir',
            str(directory),
            '--dir',
            str(tmp_path / f'{site}-{node}'),
            '--address',
            '10.0.0.1',
            '--address',
            f'{node}.example',
            '--days',
            str(days),
        )
    return directory


def run_json(command_class, *arguments):
    code, text = run(command_class, *map(str, arguments), '-f', 'json')
    assert code == 0
    return json.loads(text)


def test_ca_lists_the_issued_certificates(ca_dir):
    rows = run_json(keys.KeysList, '--ca-dir', ca_dir)
    assert [(row['site'], row['node'], row['days_left']) for row in rows] == [
        ('rennes', 'a', 19),
        ('rennes', 'b', 39),
        ('paris', 'paris', 699),
    ]
    assert {row['state'] for row in rows} == {'unknown'}
    assert rows[0]['addresses'] == ['10.0.0.1', 'a.example']
    with pytest.raises(errors.ConfigurationInvalid, match='ca init'):
        run(keys.KeysList, '--ca-dir', str(ca_dir.parent))


@pytest.mark.parametrize(
    'arguments, directories',
    [
        (['paris'], ['paris']),
        (['rennes'], ['rennes.a', 'rennes.b']),
        (['--expiring-within', '30'], ['rennes.a']),
        (['--all'], ['rennes.a', 'rennes.b', 'paris']),
        (['paris', '--expiring-within', '30'], ['rennes.a', 'paris']),
    ],
)
def test_renewal_reuses_the_certificate_details(
    ca_dir, tmp_path, arguments, directories
):
    before = {entry.label: entry for entry in ca.list_issued(ca_dir)}
    old_key = (tmp_path / 'paris-paris' / 'site.key').read_bytes()
    out = tmp_path / 'out'
    rows = run_json(
        keys.KeysRenew, '--ca-dir', ca_dir, '--dir', out, *arguments
    )
    assert [row['directory'] for row in rows] == [
        str(out / name) for name in directories
    ]
    for row, name in zip(rows, directories, strict=True):
        assert row['days_left'] == 729
        assert sorted(path.name for path in (out / name).iterdir()) == [
            'site.crt',
            'site.key',
        ]  # and no shared files
        assert (out / name / 'site.key').read_bytes() != old_key
        (now,) = (
            entry for entry in ca.list_issued(ca_dir) if entry.label == name
        )
        assert now.addresses == before[name].addresses
        assert now.certificate.issued > before[name].certificate.issued
        # The new certificate works with the CA file of the site.
        credentials = Credentials(
            SystemClock(),
            now.certificate.site,
            str(ca_dir / 'ca.crt'),
            *(str(out / name / file) for file in ('site.crt', 'site.key')),
        )
        assert credentials.certificate == now.certificate
    unchanged = set(before) - set(directories)
    assert all(
        entry == before[entry.label]
        for entry in ca.list_issued(ca_dir)
        if entry.label in unchanged
    )


def test_an_unknown_certificate_is_renewed_from_its_file(ca_dir, tmp_path):
    ca.create_node(ca_dir, tmp_path / 'lyon', 'lyon', 'lyon', ['10.0.3.1'])
    (ca_dir / 'issued' / 'lyon.crt').unlink()
    entry = ca.read_issued(tmp_path / 'lyon' / 'site.crt')
    assert abs(entry.certificate.issued - time.time_ns() // 1000) < 60_000_000
    renew = ('--ca-dir', str(ca_dir), '--dir', str(tmp_path / 'out'))
    with pytest.raises(errors.ConfigurationInvalid, match='--certificate'):
        run(keys.KeysRenew, 'lyon', *renew)
    with pytest.raises(errors.ConfigurationInvalid, match='--expiring-within'):
        run(keys.KeysRenew, *renew)
    with pytest.raises(
        errors.ConfigurationInvalid, match='cannot read a node certificate'
    ):
        run(keys.KeysRenew, *renew, '--certificate', str(ca_dir / 'ca.key'))
    (row,) = run_json(
        keys.KeysRenew, *renew, '--certificate', tmp_path / 'lyon' / 'site.crt'
    )
    assert (row['site'], row['addresses']) == ('lyon', ['10.0.3.1'])
    assert run_json(keys.KeysRenew, 'lyon', *renew)


class FixedClock(SystemClock):
    def __init__(self, days):
        self._seconds = days * 86400

    def time(self):
        return self._seconds

    def time_us(self):
        return self._seconds * 1_000_000


def test_certificate_does_not_outlive_its_ca(tmp_path):
    authority, node = tmp_path / 'ca', ('x', 'x', ['::1'])
    created, expires = 20_000, 20_000 + 20 * 365
    ca.create_authority(authority, clock=FixedClock(created))
    clock = FixedClock(expires - 10)
    ca.create_node(authority, tmp_path / 'x', *node, clock=clock)
    (entry,) = ca.list_issued(authority)
    assert entry.certificate.days_left(clock.time_us()) == 10
    with pytest.raises(errors.ConfigurationInvalid, match='ca init --repl'):
        ca.create_node(
            authority, tmp_path / 'y', *node, clock=FixedClock(expires)
        )


def test_ca_is_replaced_by_commands(ca_dir, tmp_path):
    new = tmp_path / 'new'
    run_json(cmd_ca.CAInit, '--dir', new, '--replaces', ca_dir)
    assert (new / 'ca.crt').read_text().count('BEGIN CERTIFICATE') == 2
    with pytest.raises(errors.ConfigurationInvalid, match='paris, rennes'):
        run(keys.CAFinish, '--ca-dir', str(new))
    rows = run_json(
        keys.KeysRenew, '--ca-dir', new, '--dir', tmp_path / 'out', '--all'
    )
    assert len({row['signed_by'] for row in rows}) == 1 and len(rows) == 3
    run_json(keys.CAFinish, '--ca-dir', new)
    assert (new / 'ca.crt').read_text().count('BEGIN CERTIFICATE') == 1
