# SPDX-License-Identifier: Apache-2.0
"""Each operation of /v2/geo works at two real sites, and its response matches
the API reference.
"""

import pytest

from tests.support.image_data.disk_images import text_of
from tests.support.manual import api_reference
from tests.support.sites.geo_api import arrived, ask, listed, states
from tests.support.sites.labs import Client, command, serve, wait

pytestmark = pytest.mark.real_servers

ADMIN = 'admin:ops:admin'
DATA = text_of(1_500_000, 1)


@pytest.fixture
def lab(tmp_path):
    yield from serve(tmp_path / 'lab', ['paris', 'rennes'])


class Tour:
    """A user at paris, and an administrator at rennes."""

    def __init__(self, lab):
        self.lab, self.sample = lab, api_reference.Samples()
        self.user = Client(lab, 'paris')
        self.admin = Client(lab, 'rennes', ADMIN)
        self.image = self.user.create('debian-13', DATA)
        self.path = f'/images/{self.image}'
        self.admin.wait_active(self.image)

    def until(self, state):
        """Wait until the replica at rennes has the given state."""
        wait(lambda: states(self.admin, self.image) == ['complete', state], 90)

    def sites(self):
        sample, admin = self.sample, self.admin

        def paris():
            return listed(admin, '/sites', 'sites')[0]

        wait(lambda: paris()['state'] == 'alive' and paris()['rtt_ms'])
        sample(admin, 'GET /')
        assert sample(admin, 'GET /sites')['sites'][0]['rtt_ms'] > 0
        sample(admin, 'GET /sites/paris')

    def transfers(self):
        sample, admin = self.sample, self.admin
        sample(admin, 'POST /transfers/pause', {'site': 'paris'})
        sample(admin, 'GET /transfers')
        prefetch = self.lab, 'rennes', 'glance-geo', 'prefetch'
        command(*prefetch, self.image)
        self.until('paused')
        sample(admin, 'POST /transfers/resume', {'site': 'paris'})
        self.until('complete')
        sample(admin, f'GET {self.path}/replicas')
        command(*prefetch, 'cancel', '--all')

    def placement(self):
        sample, user, path = self.sample, self.user, f'{self.path}/placement'
        sample(user, f'PATCH {path}', {'policy': 'sites', 'sites': ['rennes']})
        # The replica is complete already, so it does not show the change.
        wait(lambda: 'geo_sites' in self.admin.show(self.image))
        self.until('complete')
        sample(user, f'GET {path}')
        sample(user, f'GET {path}/explanation')
        sample(self.admin, f'DELETE {path}')
        wait(lambda: 'geo_sites' not in user.show(self.image))

    def partition(self):
        user, admin = self.user, self.admin
        self.gone = user.create('alpine', b'alpine')
        admin.wait_active(self.gone)
        assert admin.read(self.gone).content == b'alpine'
        self.lab.isolate('rennes')
        user.set(self.image, os_distro='debian')
        admin.set(self.image, os_distro='linux')
        user.set(self.gone, os_distro='alpine')
        assert admin.delete(self.gone).status_code == 204
        version = self.sample(user, f'GET {self.path}/version')['version']
        assert not arrived(admin, self.image, version=version)
        assert not arrived(user, self.gone, deleted=True)
        assert admin.read(self.image).content == DATA
        self.lab.heal()
        wait(lambda: arrived(admin, self.image, version=version), 90)
        wait(lambda: arrived(user, self.gone, deleted=True), 90)
        self.sample(admin, f'POST {self.path}/arrival', {'version': version})

    def conflicts(self):
        sample, admin, line = (
            self.sample,
            self.admin,
            'POST /conflicts/resolve',
        )
        sample(admin, 'GET /conflicts')
        choice = {'id': self.image, 'field': 'os_distro', 'keep': 'paris'}
        sample(admin, line, choice)
        assert 'no conflict' in ask(admin, line, choice, 409)
        assert admin.show(self.image)['os_distro'] == 'debian'
        wait(
            lambda: (
                [row['kept_at'] for row in listed(admin, '/trash', 'trash')]
                == [['paris', 'rennes']]
            )
        )
        sample(admin, 'GET /trash')
        home = Client(self.lab, 'paris', ADMIN)
        line = f'POST /trash/{self.gone}/restore'
        assert self.user.read(sample(home, line)['id']).content == b'alpine'
        assert 'already' in ask(home, line, status=409)


def test_p9_each_operation_works_and_answers_like_its_sample(lab):
    tour = Tour(lab)
    tour.sites()
    tour.transfers()
    tour.placement()
    tour.partition()
    tour.conflicts()
    assert not tour.sample.missing


def test_the_api_reference_matches_the_routes():
    pages = api_reference.pages()
    for path, text in pages.items():
        if api_reference.REWRITES:
            path.write_text(text)
        assert path.read_text() == text, 'run "make api-ref"'
    assert {*api_reference.DIRECTORY.glob('*.rst')} == {*pages}
