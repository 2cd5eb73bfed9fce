# SPDX-License-Identifier: Apache-2.0
"""The real glance-manage works on the backend, or names another command."""

import contextlib
import json

import pytest
from oslo_context.context import RequestContext

from glance_geo.core.roles import Role
from glance_geo.db import api
from tests.support.sites import configured_site
from tests.support.sites.configured_site import ConfiguredSite

site = configured_site.site  # a fixture


@pytest.fixture
def definitions(tmp_path):
    directory = tmp_path / 'metadefs'
    directory.mkdir()
    for name in 'AB':
        (directory / f'{name}.json').write_text(
            json.dumps({'namespace': name})
        )
    return directory


@pytest.fixture
def old_database(site):
    path = site.directory / 'glance.db'
    site.set('database', connection=f'sqlite:///{path}')
    return path


def manage(site, line, status=0):
    result = site.run('glance-manage', *line.split())
    assert result.returncode == status, result
    assert 'Traceback' not in result.stderr
    return result.stderr if status else result.stdout


def namespaces(site):
    data_api = api.load(site.url, site='paris', fence_dir=str(site.directory))
    with contextlib.closing(data_api):
        rows = data_api.metadef_namespace_get_all(
            RequestContext(is_admin=True)
        )
        return sorted(row['namespace'] for row in rows)


@pytest.mark.parametrize(
    'line, status, text',
    [
        ('db_sync', 0, 'OS_DEFAULT__CONFIG_SOURCE'),
        ('db upgrade --version heads', 0, 'up to date'),
        ('db_expand', 0, 'up to date'),
        ('db migrate', 0, 'up to date'),
        ('db_contract', 0, 'up to date'),
        ('db check', 0, 'up to date'),
        ('db_version', 0, 'up to date'),
        ('db purge --age_in_days 1', 0, 'automatically'),
        ('db purge_images_table', 1, 'glance-geo trash purge'),
        ('db_version_control', 1, 'OS_DEFAULT__CONFIG_SOURCE'),
        ('db_export_metadefs', 1, 'glance-geo backup create'),
        ('db load_metadefs --merge --overwrite', 1, 'namespace delete'),
        ('db_load_metadefs /nonexistent', 1, 'no *.json files'),
    ],
)
def test_a_command_opens_no_database(site, old_database, line, status, text):
    assert text in manage(site, line, status)
    assert not old_database.exists()
    assert not (site.directory / 'data').exists()


def test_definitions_are_loaded_before_the_first_start(site, definitions):
    manage(site, 'db_sync')
    manage(site, f'db load_metadefs --path {definitions}/A.json')
    assert namespaces(site) == ['A']
    output = manage(site, f'db_load_metadefs {definitions}')
    assert '1 created, 1 already present' in output
    manage(site, 'db_unload_metadefs')
    assert namespaces(site) == []
    site.set('DEFAULT', metadata_source_path=definitions)
    manage(site, 'db_load_metadefs')
    assert namespaces(site) == ['A', 'B']


def test_missing_default_definitions_do_not_fail_a_deployment(site):
    site.set('DEFAULT', metadata_source_path='/nonexistent')
    assert '--path DIR' in manage(site, 'db_load_metadefs')


def test_only_a_core_site_changes_definitions(site, definitions, tmp_path):
    edge = ConfiguredSite(tmp_path / 'edge', site.authority, 'lyon', Role.EDGE)
    (site.directory / 'keys/site.crt').unlink()
    for each, text in ((edge, 'by replication'), (site, 'Install the keys')):
        assert text in manage(each, f'db_load_metadefs {definitions}')
        assert not (each.directory / 'data').exists()
    assert 'Use a core site' in manage(edge, 'db_unload_metadefs', 1)


def test_the_old_database_can_be_upgraded(site, old_database, monkeypatch):
    monkeypatch.setenv('OS_DEFAULT__CONFIG_SOURCE', '')
    manage(site, 'db_sync')
    monkeypatch.delenv('OS_DEFAULT__CONFIG_SOURCE')
    # In the SQL mode, Glance's own command prints the revision.
    site.set(metadata_backend='sql')
    assert '_contract' in manage(site, 'db_version')
    assert 'namespace show' in manage(site, 'db_export_metadefs', 1)
