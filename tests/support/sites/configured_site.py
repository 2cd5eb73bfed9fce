# SPDX-License-Identifier: Apache-2.0
"""A site that is configured like the README's, and has never been started."""

import configparser
import re
import textwrap

import pytest

from glance_geo.core.roles import Role
from glance_geo.replication.pki import ca
from tests import ROOT
from tests.support.sites import schema_commands

_README = ROOT / 'README.rst'


def readme_settings():
    """Return the text of the README's example configuration."""
    (block,) = re.findall(
        r'(?ms)^    \[DEFAULT\].*?(?=^\S)', _README.read_text()
    )
    return textwrap.dedent(block)


class ConfiguredSite:
    """The keys and the configuration of a site, all within one directory."""

    def __init__(self, directory, authority, name='paris', role=Role.CORE):
        self.directory, self.authority = directory, authority
        self.conf = directory / 'glance-api.conf'
        self.url = f'sqlite:///{directory}/data/metadata.db'
        keys = directory / 'keys'
        directory.mkdir()
        ca.create_node(authority, keys, name, name, ['127.0.0.1'], role=role)
        self._settings = configparser.RawConfigParser(default_section='')
        self._settings.read_string(readme_settings())
        self.set('geo', geo_store_datadir=directory / 'data/chunks')
        self.set(
            site_name=name,
            metadata_backend=self.url,
            fence_dir=directory,
            agent_socket=directory / 'agent.sock',
            location_keys_file=keys / 'location.keys',
            ca_file=keys / 'ca.crt',
            cert_file=keys / 'site.crt',
            key_file=keys / 'site.key',
        )

    def set(self, section='glance_geo', **values):
        """Set options in the configuration file."""
        self._settings.read_dict({section: values})
        with self.conf.open('w') as file:
            self._settings.write(file)

    def run(self, program, *arguments):
        """Run a program with the configuration; return its result."""
        return schema_commands.run(program, self.conf, *map(str, arguments))


@pytest.fixture
def site(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    return ConfiguredSite(tmp_path / 'paris', tmp_path / 'ca')
