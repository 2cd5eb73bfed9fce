# SPDX-License-Identifier: Apache-2.0
"""A site that begins anew."""

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.sync import bootstrap
from tests.support import meeting
from tests.support.meeting import client, create, meet
from tests.support.moving import command
from tests.support.retirement import taken_back

sites = meeting.sites  # a fixture


# -- as an operator does it ---------------------------------------------------
class Nantes:
    """A site that was retired at paris, and has something that nobody else
    has; its commands run as an operator runs them."""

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
        made = self.open()
        made.update('site', 'nantes', lambda present: {'site': {}})
        bootstrap.run(made, client(sites, 'nantes', 'paris'))
        made.create('image', 'alone', lambda present: {'name': 'mine'})
        made.add_to_quarantine('damaged', 'image/z', 'a test', b'\1z')
        made.backend.close()
        meet(sites)
        retirement.retire(sites['paris'].records, 'nantes', 'paris', True)
        taken_back(sites)

    def open(self):
        return RecordStore(
            open_backend(self.url), 'nantes', fence_dir=str(self.folder)
        )

    def holds(self):
        """Return all that is in its database."""
        engine = open_backend(self.url, read_only=True)
        try:
            return engine._query('SELECT key, value FROM entries')
        finally:
            engine.close()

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
