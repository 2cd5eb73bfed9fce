# SPDX-License-Identifier: Apache-2.0
"""Sites of this release and of an earlier one make one cloud.

The earlier release is installed from this repository's history, so that its
own processes run: its agent, and a glance-api with its plugin.
"""

import subprocess
import sys
from pathlib import Path

import pytest
from geolab import environments
from studylib.releases import BEFORE

from tests.support.labs import Client, Lab, command, wait

TOP = Path(__file__).parents[2]


@pytest.fixture(scope='module')
def earlier(tmp_path_factory):
    """Install the earlier release in a folder of its own."""
    if subprocess.call(['git', 'cat-file', '-e', BEFORE], cwd=TOP):
        pytest.skip(f'commit {BEFORE} is not in this copy of the history')
    return environments.of_commit(BEFORE, tmp_path_factory.mktemp('earlier'))


@pytest.fixture
def lab(tmp_path, earlier):
    made = Lab(tmp_path / 'lab')
    made.code = {'rennes': earlier}
    made.up(['paris', 'rennes'])
    yield made
    made.down()


def code_of(lab, site):
    """Return the folder from which a site's processes load glance_geo."""
    return subprocess.run(
        [
            sys.executable,
            '-c',
            'import glance_geo.logs as m; print(m.__file__)',
        ],
        env=lab.environment(site),
        cwd=lab.folder,
        capture_output=True,
        text=True,
        check=True,
    ).stdout


def places(lab, site, image):
    return command(
        lab, site, 'glance-geo', 'image', 'show', image, '-f', 'json'
    )


@pytest.mark.long
def test_p4_an_earlier_release_works_beside_this_one_and_is_upgraded(lab, rng):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    assert code_of(lab, 'rennes').startswith(str(lab.code['rennes']))
    assert not code_of(lab, 'paris').startswith(str(lab.code['rennes']))
    content = {site: rng.randbytes(5_000_000) for site in (paris, rennes)}
    made = {
        site: site.create(f'of {site.site}', data)
        for site, data in content.items()
    }
    for writer, reader in ((paris, rennes), (rennes, paris)):
        reader.wait_active(made[writer])
        assert reader.read(made[writer]).content == content[writer]
        reader.set(made[writer], name=f'seen at {reader.site}')
        wait(
            lambda w=writer, r=reader: (
                w.show(made[w])['name'] == f'seen at {r.site}'
            )
        )
    gone = paris.create('to go', b'gone')
    rennes.wait_active(gone)
    assert rennes.delete(gone).status_code == 204
    wait(lambda: paris.show(gone) is None)

    # It passes on what it can't read: which sites are to hold an image.
    paris.set(made[paris], geo_policy='replicas')
    wait(lambda: 'geo_replicas=2: ' in places(lab, 'paris', made[paris]))
    rennes.wait_active(paris.create('after a decision', b'after'))

    # Written while the links are down, and found after the upgrade.
    lab.isolate('rennes')
    late = {site: site.create('late', b'late') for site in (paris, rennes)}
    for role in ('agent', 'glance-api'):
        lab.kill('rennes', role)
    lab.code = {}
    for role in ('agent', 'glance-api'):
        lab.start('rennes', role)
    lab.heal()
    for site in (paris, rennes):
        for image in late.values():
            site.wait_active(image)
            assert site.read(image).content == b'late'
    assert rennes.listed() == paris.listed()
    assert len(rennes.listed()) == 5
    wait(lambda: 'geo_replicas=2: ' in places(lab, 'rennes', made[paris]))
    for site, data in content.items():
        for reader in (paris, rennes):
            assert reader.read(made[site]).content == data
