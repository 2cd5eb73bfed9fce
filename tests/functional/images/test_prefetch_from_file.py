# SPDX-License-Identifier: Apache-2.0
"""``glance-geo prefetch --from-file`` at a real site without a link."""

import json
import random

import pytest

from tests.support.sites.labs import command, wait

pytestmark = pytest.mark.real_servers


def test_p5_a_disconnected_site_is_seeded_from_a_file(lab, sites, tmp_path):
    paris, rennes, nantes = sites
    data = random.Random(52).randbytes(3_000_000)
    image = paris.create('carried', data=data)
    rennes.wait_active(image)
    nantes.wait_active(image)
    file = tmp_path / 'carried.raw'

    def geo(*arguments, check=True):
        return command(
            lab, 'rennes', 'glance-geo', *arguments, '-f', 'json', check=check
        )

    def state():
        rows = json.loads(geo('image', 'show', image))
        return {row['site']: row['state'] for row in rows}['rennes']

    lab.isolate('rennes')
    geo('prefetch', image)
    wait(lambda: state() == 'failed', 90)
    seed = 'prefetch', 'carried', '--from-file', str(file)
    file.write_bytes(data[::-1])
    done = geo(*seed, check=False)
    assert done.returncode == 1 and 'sha512 hash differs' in done.stderr
    file.write_bytes(data)
    assert 'omit --sites' in geo(*seed, '--sites', '*', check=False).stderr
    (row,) = json.loads(geo(*seed))
    assert row['state'] == 'complete' and row['added_bytes'] >= len(data)
    assert rennes.read(image).content == data
    wait(lambda: state() == 'complete')
    # Only the seeded replica can now supply the image to nantes.
    lab.heal('rennes', 'nantes')
    lab.isolate('paris')
    wait(lambda: nantes.read(image).content == data, 90)
