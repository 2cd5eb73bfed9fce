# SPDX-License-Identifier: Apache-2.0
"""A process serves only the site of the configuration that Glance runs with.

Other components that parse a glance-api.conf must not change that site.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from glance_geo.cmd import configuration
from tests.support.harness import preloaded, tiers
from tests.support.sites import schema_commands

CONF = """\
[DEFAULT]
config_source = glance_geo
enabled_backends = geo:geo

[glance_geo]
driver = glance_geo
site_name = {site}
metadata_backend = sqlite:///{directory}/{site}.db
agent_socket = {directory}/agent.sock
listen = 127.0.0.1:9494
"""

BEGIN = """\
import logging, sys
import glance.db
from glance.common import config
from glance.quota import keystone
from oslo_config import cfg
logging.basicConfig(stream=sys.stdout, level=logging.INFO,
                    format='%(levelname)s %(name)s %(message)s', force=True)
def glance_reads(path):
    cfg.CONF(['--config-file', path], project='glance', prog='glance-api')
def filter_reads(path):
    from oslo_middleware import cors
    cors.CORS.factory({}, oslo_config_project='glance',
                      oslo_config_program='glance-api',
                      oslo_config_file=path)(None)
def token_filter_reads(path):
    from keystonemiddleware import auth_token
    from keystonemiddleware._common import config
    config.Config('auth_token', 'keystone_authtoken',
                  auth_token.list_opts(), {
                      'oslo_config_project': 'glance',
                      'oslo_config_file': path})
def served():
    api = glance.db.get_api()
    site = getattr(getattr(api, 'records', None), 'site', api.__name__
                   if hasattr(api, '__name__') else api)
    assert keystone.db is api
    print('served', site)
"""


@pytest.fixture
def run(tmp_path):
    """Write two sites' configurations; run a program that reads them."""
    for site in ('paris', 'other'):
        (tmp_path / f'{site}.conf').write_text(
            CONF.format(site=site, directory=tmp_path)
        )
    (tmp_path / 'stock.conf').write_text('[DEFAULT]\n')

    def call(*lines, **environment):
        result = preloaded.run_python(
            BEGIN + '\n'.join(lines), tmp_path, **environment
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    return call


def served(output):
    return [
        line.split()[1]
        for line in output.splitlines()
        if line.startswith('served ')
    ]


def warnings(output):
    return [
        line
        for line in output.splitlines()
        if line.startswith('WARNING glance_geo')
    ]


@pytest.mark.parametrize('reads', ['filter_reads', 'token_filter_reads'])
@pytest.mark.parametrize(
    'at', [0, 1, 2], ids=['before glance', 'before asking', 'after asking']
)
def test_parsing_another_config_does_not_swap_the_data_api(
    run, tmp_path, reads, at
):
    lines = ['glance_reads("paris.conf")', 'served()']
    other = [f'{reads}("other.conf")'] * 3
    output = run(*lines[:at], *other, *lines[at:], 'served()')
    assert set(served(output)) == {'paris'}
    assert not (tmp_path / 'other.db').exists()
    (warning,) = warnings(output)
    assert 'other.conf' in warning and 'paris.conf' in warning
    assert 'site_name' in warning and 'ignored' in warning


@pytest.mark.parametrize('reads', ['filter_reads', 'token_filter_reads'])
def test_parsing_the_same_values_again_logs_no_warning(run, tmp_path, reads):
    (tmp_path / 'same.conf').write_text((tmp_path / 'paris.conf').read_text())
    output = run(
        'glance_reads("paris.conf")',
        'served()',
        f'{reads}("same.conf")',
        f'{reads}("paris.conf")',
        'served()',
    )
    assert served(output) == ['paris', 'paris'] and not warnings(output)


def test_the_warning_names_the_option_that_differs(run, tmp_path):
    (tmp_path / 'near.conf').write_text(
        (tmp_path / 'paris.conf').read_text().replace(':9494', ':9495')
    )
    output = run(
        'glance_reads("paris.conf")', 'served()', 'filter_reads("near.conf")'
    )
    (warning,) = warnings(output)
    assert '(listen)' in warning


@pytest.mark.parametrize(
    'text',
    [
        '[DEFAULT]\nconfig_source = glance_geo\n[glance_geo]\n'
        'driver = glance_geo\n',
        '[DEFAULT]\nconfig_source = mine\n[mine]\ndriver = glance_geo\n',
        '[DEFAULT]\nconfig_source = glance_geo\n',
        '[DEFAULT]\nconfig_source = glance_geo\n[glance_geo]\n'
        'driver = glance_geo\nsite_name = o\nsync_interval = often\n',
    ],
)
def test_parsing_another_invalid_config_is_not_fatal(run, tmp_path, text):
    (tmp_path / 'bad.conf').write_text(text)
    output = run(
        'glance_reads("paris.conf")',
        'filter_reads("bad.conf")',
        'served()',
        'filter_reads("bad.conf")',
        'served()',
    )
    assert served(output) == ['paris', 'paris']


def test_glance_stays_stock_unless_it_enables_the_plugin(run, tmp_path):
    """This holds even if the default configuration files enable the plugin."""
    output = run(
        'glance_reads("stock.conf")',
        'filter_reads("other.conf")',
        'served()',
        'filter_reads("other.conf")',
        'served()',
    )
    assert set(served(output)) == {'glance.db.sqlalchemy.api'}
    (warning,) = warnings(output)
    assert 'other.conf' in warning and 'without' in warning
    assert not (tmp_path / 'other.db').exists()


def test_glance_can_reload_config_until_the_data_api_is_used(run, tmp_path):
    output = run(
        'glance_reads("other.conf")',
        'glance_reads("paris.conf")',
        'served()',
        'glance_reads("other.conf")',
        'served()',
        'glance_reads("stock.conf")',
        'served()',
    )
    assert served(output) == ['paris'] * 3
    assert not (tmp_path / 'other.db').exists()
    assert len(warnings(output)) == 1


def test_startup_logs_the_config_source_once(run):
    output = run(
        'glance_reads("paris.conf")',
        'served()',
        'served()',
        'filter_reads("paris.conf")',
        OS_GLANCE_GEO__NODE_NAME='left',
    )
    (line,) = [line for line in output.splitlines() if 'Site paris' in line]
    assert line.startswith('INFO glance_geo')
    assert 'paris.conf, the environment' in line and 'paris.db' in line


def test_startup_logs_no_secret(run, tmp_path):
    (tmp_path / 'paris.conf').write_text(
        (tmp_path / 'paris.conf').read_text() + '[database]\nconnection = '
        'mysql+pymysql://user:hidden@host/glance?password=hidden\n'
        '[glance_geo]\nmetadata_backend = sql\n'
    )
    output = run(
        'glance_reads("paris.conf")', 'served()', 'filter_reads("other.conf")'
    )
    assert 'mysql+pymysql://host/glance' in output
    assert warnings(output) and 'hidden' not in output


PROGRAMS = sorted(
    path.stem
    for path in (Path(__import__('glance').__file__).parent / 'cmd').glob(
        '[a-z]*.py'
    )
)


@pytest.mark.parametrize(
    'program', tiers.variants(PROGRAMS, ['api', 'manage'])
)
def test_reading_a_configuration_opens_nothing(run, tmp_path, program):
    """A root command must leave no file that glance-api cannot write."""
    run(f'from glance.cmd import {program}', 'glance_reads("paris.conf")')
    assert not (tmp_path / 'paris.db').exists()


def test_a_command_opens_metadata_only_if_needed(run, tmp_path):
    result = schema_commands.run(
        'glance-status', tmp_path / 'paris.conf', 'upgrade', 'check'
    )
    assert 'Upgrade Check' in result.stdout, result.stderr
    assert not (tmp_path / 'paris.db').exists()


@pytest.mark.usefixtures('run')
@pytest.mark.parametrize(
    'command',
    tiers.variants(
        ['status upgrade check', 'control api status', 'replicator help'],
        ['status upgrade check'],
    ),
)
def test_a_program_without_the_data_api_loads_the_plugin(tmp_path, command):
    """The process starts cold, because the order of its imports matters."""
    name, *arguments = command.split()
    result = subprocess.run(
        [
            *(sys.executable, '-W', 'ignore', '-m', f'glance.cmd.{name}'),
            *('--config-file', tmp_path / 'paris.conf', *arguments),
        ],
        capture_output=True,
        text=True,
    )
    assert result.returncode == 0, result.stderr
    assert 'glance_geo' not in result.stdout + result.stderr


@pytest.mark.parametrize(
    'present',
    [
        {'glance-api.conf'},
        {'glance-api.conf', 'glance-image-import.conf'},
        {'glance-image-import.conf'},
        set(),
    ],
)
def test_our_commands_read_the_files_that_glance_api_reads(
    tmp_path, monkeypatch, present
):
    from glance.common import wsgi_app

    for name in present:
        (tmp_path / name).write_text('[DEFAULT]\n')
    monkeypatch.setenv('OS_GLANCE_CONFIG_DIR', str(tmp_path))
    assert configuration.default_files() == wsgi_app._get_config_files()


def test_our_commands_read_the_directories_that_glance_api_reads(
    run, tmp_path
):
    """The directories are named after glance-api, not after our command."""
    directory = tmp_path / 'place' / 'glance-api.conf.d'
    directory.mkdir(parents=True)
    (directory / '50-site.conf').write_text('[glance_geo]\nnode_name = left\n')
    (tmp_path / 'glance-api.conf').write_text(
        (tmp_path / 'paris.conf').read_text()
    )
    output = run(
        'from glance_geo.cmd import configuration',
        'conf = configuration.read([], "glance-geo-agent")',
        'print("node", conf.glance_geo.node_name)',
        OS_GLANCE_CONFIG_DIR=str(tmp_path),
        GLANCE_GEO_CONFIG_DIR=str(tmp_path / 'place'),
    )
    assert 'node left' in output
