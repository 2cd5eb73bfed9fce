# SPDX-License-Identifier: Apache-2.0
"""``glance-geo prefetch`` transfers images to real sites before users request
them, including a site that was disconnected when the command ran.
"""

import json
import random

from tests.support.labs import command, wait


def test_p9_a_reconnected_site_receives_prefetched_images(lab, sites):
    paris, _, nantes = sites
    data = random.Random(51).randbytes(3_000_000)
    image = paris.create('golden', data=data)
    nantes.wait_active(image)

    def run(*arguments, check=True):
        done = command(
            lab, 'paris', 'glance-geo', 'prefetch', *arguments, check=check
        )
        return done if not check else json.loads(done)

    def states():
        return {
            row['site']: (row['state'], row['reachable'])
            for row in run('list', '--image', image, '-f', 'json')
        }

    lab.isolate('nantes')
    options = (
        '--image',
        'golden',
        '--sites',
        'rennes,nantes',
        '--by',
        '06:00',
    )
    assert {row['site'] for row in run(*options, '-f', 'json')} == {
        'rennes',
        'nantes',
    }
    wait(lambda: states()['rennes'] == ('complete', True), 60)
    wait(lambda: not states()['nantes'][1], 60)
    assert states()['nantes'][0] == 'waiting'
    lab.kill('nantes', 'agent')
    lab.heal()
    lab.start('nantes', 'agent')
    assert [row['late'] for row in run(*options, '--wait', '-f', 'json')] == [
        False,
        False,
    ]
    # A prefetched image can be read without the link.
    lab.isolate('nantes')
    assert nantes.read(image).content == data
    lab.heal()
    # The image's placement policy takes precedence over a prefetch request.
    local = paris.create(data=b'secret', geo_policy='local')
    done = run('--image', local, '--sites', 'rennes', check=False)
    assert done.returncode == 1
    assert 'geo_policy=local: the image data stays at paris' in done.stderr
    assert len(run('cancel', '--image', image, '-f', 'json')) == 2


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
