# SPDX-License-Identifier: Apache-2.0
"""The plugin's global options must not affect other ``openstack`` commands."""

import argparse

import pytest
from openstack import config

from glance_geo_client import plugin
from glance_geo_client.scope import hook


def cloud_settings(options, **configured):
    """Return the settings that openstacksdk derives from parsed options."""
    loader = config.OpenStackConfig(load_yaml_config=False, load_envvars=False)
    cloud = loader.get_one(argparse=options, auth_type='none', **configured)
    return {
        name: value
        for name, value in cloud.config.items()
        if not name.startswith('geo_')
    }


@pytest.mark.parametrize('configured', [{}, {'api_timeout': 600}])
@pytest.mark.parametrize('line', ['', '--os-scope paris --os-scope-timeout 3'])
def test_the_options_change_no_cloud_setting(line, configured, monkeypatch):
    # The hook would stay installed for the other tests of this process.
    monkeypatch.setattr(hook, 'install', lambda: None)
    parser = plugin.build_option_parser(argparse.ArgumentParser())
    with_plugin = cloud_settings(parser.parse_args(line.split()), **configured)
    assert with_plugin == cloud_settings(argparse.Namespace(), **configured)
