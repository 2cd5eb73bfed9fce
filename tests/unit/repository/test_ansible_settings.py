# SPDX-License-Identifier: Apache-2.0
"""The settings that the Ansible role adds to an existing glance-api.conf."""

import re
import runpy
import types

import pytest
import yaml
from oslo_config import cfg

from tests import ROOT

ROLE = ROOT / 'deploy/ansible/roles/glance_geo'
settings = types.SimpleNamespace(
    **runpy.run_path(str(ROLE / 'module_utils/glance_geo_settings.py'))
)
OPTIONS = {
    'site_name': 'paris',
    'node_name': 'a',
    'metadata_backend': 'redis://:secret$1x$y@db',
}


@pytest.fixture
def path(tmp_path):
    path = tmp_path / 'glance-api.conf'
    path.write_text('[database]\nconnection = mysql://glance:secret@db')
    return path


def apply(path, **options):
    current = settings.Configuration.read(path)
    planned = current.plan(OPTIONS | options, {}, 'http://paris:9292')
    path.write_text(current.own_text + settings.render(planned))
    assert settings.Configuration.read(path).managed == planned
    return current.directories(planned)


def effective(path, section, name):
    """Return the value that Glance reads."""
    conf = cfg.ConfigOpts()
    conf.register_opt(cfg.StrOpt(name), section)
    # Without config_source, no site is opened in the process of the tests.
    copy = path.with_name('copy.conf')
    copy.write_text(path.read_text().replace('config_source', '#'))
    conf([], default_config_files=[str(copy)], default_config_dirs=[])
    return conf[section][name]


def test_an_unnamed_file_store_keeps_its_directory(path):
    path.write_text('[glance_store]\nfilesystem_store_datadir = /srv/images')
    assert '/srv/images' in apply(path)
    assert effective(path, 'file', 'filesystem_store_datadir') == '/srv/images'


def test_named_stores_stay_enabled(path):
    path.write_text('[DEFAULT]\nenabled_backends = ceph:rbd, web : http')
    apply(path)
    stores = effective(path, 'DEFAULT', 'enabled_backends')
    assert stores == 'geo:geo,ceph:rbd,web:http'


def test_images_are_copied_into_the_previous_default_ceph_store(path):
    apply(path)
    assert not effective(path, 'glance_geo', 'geo_materialize')
    path.write_text(
        '[DEFAULT]\nenabled_backends = file:file,far:rbd,near:rbd\n'
        '[glance_store]\ndefault_backend = near'
    )
    apply(path)
    assert effective(path, 'glance_geo', 'geo_materialize') == 'near'
    assert effective(path, 'near', 'weight') == '1'
    apply(path, geo_materialize='')
    assert not effective(path, 'glance_geo', 'geo_materialize')


def test_a_password_can_change_and_contain_a_dollar_sign(path):
    apply(path)
    url = 'redis://:new$word@db?timeout=9'
    apply(path, metadata_backend=url)
    assert effective(path, 'glance_geo', 'metadata_backend') == url


@pytest.mark.parametrize(
    'change',
    [
        {'site_name': 'lyon'},
        {'node_name': 'b'},
        {'metadata_backend': 'redis://:secret@other'},
        {'metadata_backend': 'redis://:secret@db?prefix=other'},
    ],
)
def test_a_change_that_would_hide_images_is_refused(path, change):
    apply(path)
    with pytest.raises(settings.Unsupported, match='lose its images'):
        apply(path, **change)


@pytest.mark.parametrize(
    'drop_in, message',
    [
        ('[glance_store]\nstores = rbd', 'converts only file and http'),
        ('[glance_geo]\ndriver = glance_geo', 'configured by hand'),
        ('[glance_store]\ndefault_backend = a', 'A drop-in file sets'),
        ('[database]\nconnection = mysql://secret@b', 'differs between'),
        ('[database]\nsecret', 'malformed at line 2'),
    ],
)
def test_an_unsupported_configuration_is_refused(path, drop_in, message):
    (path.parent / 'glance.conf.d').mkdir()
    (path.parent / 'glance.conf.d/own.conf').write_text(drop_in)
    with pytest.raises(settings.Unsupported, match=message) as caught:
        apply(path)
    assert 'secret' not in str(caught.value)


def test_lines_after_the_block_are_not_discarded(path):
    apply(path)
    path.write_text(path.read_text() + '[DEFAULT]\ndebug = true\n')
    with pytest.raises(settings.Unsupported, match='Move your own lines'):
        apply(path)


def test_the_argument_specs_describe_every_variable():
    specs = yaml.safe_load((ROLE / 'meta/argument_specs.yml').read_text())
    text = ''.join(
        file.read_text()
        for directory in ('defaults', 'vars', 'tasks')
        for file in (ROLE / directory).iterdir()
    )
    modules = {file.stem for file in ROLE.glob('library/*.py')}
    used = set(re.findall(r'glance_geo_\w+', text)) - modules
    assert used == set(specs['argument_specs']['main']['options'])
