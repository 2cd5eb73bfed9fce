# SPDX-License-Identifier: Apache-2.0
"""``glance-geo config check`` lists all problems and changes nothing."""

import contextlib
import json
import os
import shutil
import tempfile

import pytest
from geolab import isolation
from oslo_config import cfg

from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.db import backends
from glance_geo.replication.pki import ca
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import StoreDirectory
from tests.model.disks import unmounted
from tests.support.sites import configured_site

site = configured_site.site  # a fixture


def files(site):
    # Every reader of an open SQLite database updates its shared memory.
    return {
        path: path.name.endswith('-shm') or path.stat().st_mtime_ns
        for path in site.directory.rglob('*')
    }


def check(site, *expected, status=1):
    """Require one problem for each expected text, and no change on disk."""
    before = files(site)
    result = site.run('glance-geo', 'config', 'check', '-f', 'json')
    assert result.returncode == status and result.stdout, result
    lines = [
        '{severity}: {message}'.format(**row)
        for row in json.loads(result.stdout)
    ]
    for text in expected:
        assert any(text in line for line in lines), (text, lines)
    assert len(lines) == len(expected), lines
    assert files(site) == before
    return result.stdout + result.stderr


def test_the_readme_configures_a_site_in_at_most_ten_lines(tmp_path):
    text = configured_site.readme_settings()
    assert len(list(filter(None, text.splitlines()))) <= 10
    (tmp_path / 'site.conf').write_text(text.replace('config_source', '#'))
    conf = cfg.ConfigOpts()
    conf.register_opt(cfg.DictOpt('enabled_backends'))
    conf(['--config-file', str(tmp_path / 'site.conf')])
    _, directory = store_options.store_directory(conf)
    assert directory == f'{os.environ[isolation.SCRATCH_VARIABLE]}/chunks'


def test_a_new_site_passes_and_a_misspelt_option_is_a_warning(site):
    site.set('DEFAULT', log_file=site.directory / 'glance.log')
    site.set('geo', store_description='Replicated')
    check(site, status=0)
    site.set(transfer_rat='1M')
    check(site, 'did you mean transfer_rate?', status=0)


def test_a_ceph_site_is_warned_until_images_can_be_cloned(site):
    site.set('DEFAULT', enabled_backends='geo:geo,ceph:rbd')
    check(site, 'set geo_materialize = ceph', status=0)
    site.set(geo_materialize='ceph')
    site.set(
        'DEFAULT',
        enabled_import_methods='[web-download]',
        show_image_direct_url=True,
    )
    check(site, 'weight', 'copy-image', 'worker_self_reference_url', status=0)
    site.set('ceph', weight=1)
    site.set(
        'DEFAULT',
        enabled_import_methods='[copy-image]',
        worker_self_reference_url='http://paris:9292',
    )
    check(site, status=0)


def test_all_problems_are_reported_at_once(site):
    invalid = {
        'driver': 'geo',
        'metadata_backend': 'sqlit:///x',
        'sync_interval': 'often',
        'geo_trash_days': '-1',
        'geo_fill': 'sometimes',
        'listen': '0.0.0.0:99999',
        'metrics_listen': '9495',
        'advertise_address': 'paris',
        'transfer_rate': 'fast',
        'site_transfer_rate': 'rennes slow',
        'default_placement': 'geo_policy=all',
        'geo_materialize': 'ceph',
        'cert_file': site.directory / 'missing',
        'location_keys_file': site.directory / 'missing',
    }
    site.set(**invalid, peers='rennes,nantes@host')
    site.set('DEFAULT', enabled_backends='geo:geo,old:flie')
    site.set('glance_store', default_backend='goe')
    site.set('geo', geo_store_datadir=site.conf, geo_upload_reserve=100)
    check(
        site,
        *invalid,
        *("peers: 'rennes'", "peers: 'nantes@host'", 'flie'),
        *('default_backend', 'geo_store_datadir', 'geo_upload_reserve'),
    )


def test_errors_that_stop_other_programs_are_listed_without_secrets(site):
    site.set(site_name='', zone='E U', metadata_backend='redis://:a$hunter2@h')
    output = check(site, 'site_name is not set', 'zone', 'write "$" as %24')
    assert 'hunter2' not in output


def test_startup_reports_the_same_error(site):
    site.set(sync_interval='often')
    (problem,) = json.loads(check(site, 'sync_interval'))
    result = site.run('glance-geo-agent')
    assert result.returncode and problem['message'] in result.stderr


def test_the_files_of_another_site_are_errors(site):
    ChunkStore(site.directory / 'data/chunks', 'geo at paris/paris').close()
    backends.open_backend(site.url, node='paris/paris').close()
    check(site, status=0)
    site.set(site_name='lyon')
    with contextlib.closing(backends.open_backend(site.url)):
        check(site, 'belongs to node', 'belongs to store', 'belongs to site')


def test_a_missing_disk_database_or_index_is_an_error(site):
    data = site.directory / 'data'
    assert site.run('glance-geo', 'store', 'accept').returncode == 0
    (data / 'chunks/packs/0.pack').touch()
    check(site, status=0)
    with unmounted(data / 'chunks'):
        check(site, 'store accept')
    for path in data.glob('metadata.db*'):
        path.unlink()
    check(site, 'the chunk store shows that it existed')
    (data / 'metadata.db-number').write_text('boot 1')
    for content, problem in (('x' * 999, 'is damaged'), ('', 'has packs')):
        (data / 'chunks/index.db').write_text(content)
        check(site, 'metadata.db-number shows', problem)


def test_a_certificate_of_another_ca_is_an_error(site, tmp_path):
    ca.create_authority(tmp_path / 'other')
    shutil.copy(tmp_path / 'other/ca.crt', site.directory / 'keys')
    check(site, 'error: Other sites will reject')


def test_a_missing_file_is_reported_in_the_requested_format(site):
    site.conf.unlink()
    check(site, 'glance-api.conf')


def test_a_site_without_agents_needs_no_certificate(site):
    site.set(metadata_backend='sql', cert_file=site.directory / 'missing')
    site.set('database', connection='sqlite://')
    check(site, 'warning: [database] connection', status=0)


@pytest.mark.parametrize('scheme', ['redis', 'riak', 'cockroachdb'])
def test_server_urls_are_parsed_without_connecting(scheme):
    backends.check_url(f'{scheme}://127.0.0.1:1/0', None)
    with pytest.raises(errors.ConfigurationInvalid):
        backends.check_url(f'{scheme}://127.0.0.1:port/0', None)


def test_a_directory_that_the_user_cannot_create_is_an_error():
    user = os.getuid()
    with tempfile.TemporaryDirectory() as parent:
        os.chmod(parent, 0o555)
        # os.access() uses the real user ID, and permits root everything.
        os.setresuid(user or 65534, -1, -1)
        try:
            with pytest.raises(errors.StoreUnusable, match='chown'):
                StoreDirectory(f'{parent}/chunks', '', read_only=True)
            with pytest.raises(errors.ConfigurationInvalid, match='chown'):
                backends.check_url(f'sqlite:///{parent}/metadata.db', None)
        finally:
            os.setresuid(user, -1, -1)


def test_a_site_can_be_set_up_with_region_names(site):
    keys = site.directory / 'keys'
    shutil.rmtree(keys)
    result = site.run(
        *('glance-geo', 'site', 'init', 'RegionOne', '--address', '127.0.0.1'),
        *('--ca-dir', site.authority, '--dir', keys),
    )
    assert result.returncode == 0, result.stderr
    for spelling in ('RegionOne', 'regionone'):
        site.set(site_name=spelling, peers='RegionOne@a:1,EU_West 1@b:1')
        check(site, status=0)
    site.set(site_name='Paris (FR)')
    check(site, 'use paris-fr')
