# SPDX-License-Identifier: Apache-2.0
"""``glance-geo prefetch`` brings images to real sites before somebody asks for
them there, also to one that was cut off when the operator asked."""

import json
import random

from tests.support.labs import command, wait


def test_p9_a_site_that_was_cut_off_gets_what_was_staged(lab, sites):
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
    asked = ('--image', 'golden', '--sites', 'rennes,nantes', '--by', '06:00')
    assert {row['site'] for row in run(*asked, '-f', 'json')} == {
        'rennes',
        'nantes',
    }
    wait(lambda: states()['rennes'] == ('complete', True), 60)
    wait(lambda: not states()['nantes'][1], 60)
    assert states()['nantes'][0] == 'waiting'
    lab.kill('nantes', 'agent')
    lab.heal()
    lab.start('nantes', 'agent')
    assert [row['late'] for row in run(*asked, '--wait', '-f', 'json')] == [
        False,
        False,
    ]
    # What is there needs no link any more.
    lab.isolate('nantes')
    assert nantes.read(image).content == data
    lab.heal()
    # Rules of the image go before what an operator asks for.
    local = paris.create(data=b'secret', geo_policy='local')
    done = run('--image', local, '--sites', 'rennes', check=False)
    assert done.returncode == 1
    assert 'geo_policy=local: the image data stays at paris' in done.stderr
    assert len(run('cancel', '--image', image, '-f', 'json')) == 2
