# SPDX-License-Identifier: Apache-2.0
"""A retired site that bootstraps again."""

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from tests.support import manual_sync
from tests.support.manual_sync import client, create, sync_sites
from tests.support.migrations import command
from tests.support.retirement import readmit

sites = manual_sync.sites  # a fixture


# -- through the command line ------------------------------------------------
class Nantes:
    """A site that paris has retired, with a record that no other site has.

    Its commands run through the real command line.
    """

    def __init__(self, sites, folder):
        self.sites, self.folder = sites, folder
        self.file = folder / 'unseen.geo'
        self.url = f'sqlite:///{folder}/nantes.db'
        self.config = folder / 'glance-api.conf'
        files = dict(
            zip(
                ('ca_file', 'cert_file', 'key_file'),
                sites['nantes'].files,
                strict=True,
            )
        )
        options = {
            'site_name': 'nantes',
            'metadata_backend': self.url,
            'agent_socket': folder / 'none.sock',
            'fence_dir': folder,
            'peers': f'paris@127.0.0.1:{sites["paris"].port}',
            **files,
        }
        self.config.write_text(
            '[glance_geo]\n'
            + ''.join(f'{name} = {value}\n' for name, value in options.items())
        )
        create(sites['paris'], 'i', name='x')
        records = self.open()
        records.update('site', 'nantes', lambda present: {'site': {}})
        bootstrap.run(SystemClock(), records, client(sites, 'nantes', 'paris'))
        records.create('image', 'alone', lambda present: {'name': 'mine'})
        records.quarantine.add('damaged', 'image/z', 'a test', b'\1z')
        records.backend.close()
        sync_sites(sites)
        retirement.retire(sites['paris'].records, 'nantes', 'paris', True)
        readmit(sites)

    def open(self):
        return RecordStore(
            open_backend(self.url), 'nantes', fence_dir=str(self.folder)
        )

    def holds(self):
        """Return all rows of the site's database."""
        backend = open_backend(self.url, read_only=True)
        try:
            return backend._query('SELECT key, value FROM entries')
        finally:
            backend.close()

    def bootstrap(self, ok=True):
        return command(
            self.config,
            'site',
            'bootstrap',
            '--from',
            'paris',
            '--export',
            str(self.file),
            '-f',
            'json',
            ok=ok,
        )
