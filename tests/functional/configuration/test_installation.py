# SPDX-License-Identifier: Apache-2.0
"""An unsupported dependency is reported at startup, in one line."""

import pytest

from glance_geo.assembly import glance
from glance_geo.db import api
from tests.support.servers import servers
from tests.support.sites import glance_programs

run = glance_programs.run  # a fixture

COMMAND = 'from glance_geo.cmd import entry; raise SystemExit(entry.command())'


def fake_distribution(directory, name, version):
    """Return code that puts a fake distribution before the real one."""
    info = directory / 'first' / f'{name}-{version}.dist-info'
    info.mkdir(parents=True)
    (info / 'METADATA').write_text(f'Name: {name}\nVersion: {version}\n')
    return f'import sys; sys.path.insert(0, "{info.parent}")\n'


def error_line(result):
    assert result.returncode and not result.stdout
    (line,) = result.stderr.splitlines()
    return line


@pytest.mark.parametrize(
    'name, version, program',
    [
        ('glance', '29.0.0', glance_programs.PROGRAM),
        ('pyfastcdc', '0.4.0', glance_programs.PROGRAM),
        ('tornado', '6.4.2', COMMAND),
    ],
    ids=['old', 'new', 'of the agent'],
)
def test_a_library_is_named_with_its_version(
    run, tmp_path, name, version, program
):
    result = run(
        is_cold=True,
        program=fake_distribution(tmp_path, name, version) + program,
    )
    assert f'{name} is {version}, and {name}' in error_line(result)


@pytest.mark.parametrize(
    'before, expected_text',
    [
        ('import sqlite3; sqlite3.sqlite_version_info = (3, 34)', '3.35 or'),
        ('import sys; sys.version_info = (3, 10, 12)', 'Python is 3.10.12'),
    ],
)
def test_python_and_sqlite_versions_are_checked(run, before, expected_text):
    assert expected_text in error_line(
        run(is_cold=True, program=f'{before}\n{COMMAND}')
    )


@pytest.mark.parametrize('library', ['blake3', 'msgspec'])
def test_a_library_that_does_not_load_never_leaves_glance_on_sql(run, library):
    broken = f'import sys; sys.modules["{library}"] = None\n'
    assert library in error_line(
        run(is_cold=True, program=broken + glance_programs.PROGRAM)
    )


def test_a_redis_that_runs_no_scripts_is_named(run):
    redis = servers.RedisServer(*servers.RedisServer.DURABLE)
    try:
        redis.client().execute_command('ACL SETUSER default -@scripting')
        assert 'evalsha' in error_line(run(metadata=redis.url))
    finally:
        redis.stop()


def test_glance_starts_without_the_dependencies_of_the_agent(run, tmp_path):
    """Debian's tornado is too old, and is first on Glance's path."""
    old = fake_distribution(tmp_path, 'tornado', '6.4.2')
    result = run(is_cold=True, program=old + glance_programs.PROGRAM)
    assert result.returncode == 0, result.stderr


def test_a_newer_glance_starts_and_missing_calls_are_reported(run, tmp_path):
    program = glance_programs.PROGRAM.replace(
        'config.parse_args',
        'import logging, glance.db.sqlalchemy.api as stock\n'
        'logging.basicConfig(force=True)\n'
        'exec("def image_teleport(context): pass", vars(stock))\n'
        'config.parse_args',
    )
    result = run(
        is_cold=True,
        program=fake_distribution(tmp_path, 'glance', '99.0.0') + program,
    )
    assert result.stdout.split() == ['DataAPI']
    assert 'calls of its data API: image_teleport. ' in result.stderr
    both = f'more than once: 99.0.0 in {tmp_path}/first, 3'
    assert result.stderr.count(both) == 1


def test_no_call_is_missing_for_the_installed_glance():
    assert glance.missing_calls(api.load('memory://')) == []
    assert {'image_get', 'image_create', 'metadef_tag_create'} < {
        *glance.missing_calls(object())
    }
