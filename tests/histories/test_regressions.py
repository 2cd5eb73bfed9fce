# SPDX-License-Identifier: Apache-2.0
"""P4: minimal histories that once failed.

They were found by ``test_histories``, or derived from a related failure.
"""

import pytest

from tests.histories.history import replay, run
from tests.histories.steps import step

TWO = ('paris', 'rennes')
THREE = (*TWO, 'nantes')
FIVE = (*THREE, 'lyon', 'lille')


def image(number=1, at='paris', id='A', owner='p1'):
    return step(number, 'create', at, id=id, owner=owner)


REGRESSIONS = {
    'an upload away from home overwrites what its site had not seen': (
        'uploads away from home',
        TWO,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'set_property', 'paris', image=1, name='a'),
            step(4, 'upload', 'rennes', image=1),
        ],
    ),
    'an upload away from home widens a visibility': (
        'uploads away from home',
        TWO,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'set_visibility', 'paris', image=1, to='private'),
            step(4, 'upload', 'rennes', image=1),
        ],
    ),
    'an upload away from home takes a tag away': (
        'uploads away from home',
        TWO,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'tag', 'paris', image=1, tag='red'),
            step(4, 'upload', 'rennes', image=1),
        ],
    ),
    'an image is copied to a store at two sites': (
        'equal outcomes',
        TWO,
        [
            image(),
            step(2, 'upload', 'paris', image=1),
            step(3, 'meet', 'paris'),
            step(4, 'copy_image', 'paris', image=1),
            step(5, 'copy_image', 'rennes', image=1),
        ],
    ),
    'two sites remove a property that each had changed': (
        'equal outcomes',
        TWO,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'set_property', 'paris', image=1, name='a'),
            step(4, 'set_property', 'rennes', image=1, name='a'),
            step(5, 'remove_property', 'paris', image=1, name='a'),
            step(6, 'remove_property', 'rennes', image=1, name='a'),
        ],
    ),
    'two sites give a namespace the same tag': (
        'equal outcomes',
        TWO,
        [
            step(1, 'create_namespace', 'paris', name='x', owner='p1'),
            step(2, 'meet', 'paris'),
            step(3, 'define', 'paris', namespace=1, content='label', name='u'),
            step(
                4, 'define', 'rennes', namespace=1, content='label', name='u'
            ),
        ],
    ),
    'an id is used again by another project after its tombstone': (
        'forgetting and reuse',
        TWO,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'delete', 'paris', image=1),
            step(4, 'meet', 'paris'),
            step(5, 'forget', 'paris'),
            image(6, owner='p2'),
        ],
    ),
    'an id is used again by its project where it was forgotten': (
        'forgetting and reuse',
        THREE,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'delete', 'paris', image=1),
            step(4, 'meet', 'paris'),
            step(5, 'forget', 'nantes'),
            image(6, at='nantes'),
        ],
    ),
    'an id is used again at a site that rejoined': (
        'retirement and forgetting',
        THREE,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'delete', 'paris', image=1),
            step(4, 'meet', 'paris'),
            step(5, 'forget', 'paris'),
            step(6, 'forget', 'rennes'),
            step(7, 'forget', 'nantes'),
            step(8, 'retire', 'paris', site='nantes'),
            step(9, 'rejoin', 'nantes', source='paris'),
            image(10, at='nantes', owner='p2'),
        ],
    ),
    'a backup older than a tombstone is put back and written to': (
        'restores and forgetting',
        TWO,
        [
            image(),
            step(2, 'back_up', 'paris'),
            step(3, 'delete', 'paris', image=1),
            step(4, 'meet', 'paris'),
            step(5, 'forget', 'rennes'),
            step(6, 'restore', 'paris'),
            step(7, 'tag', 'paris', image=1, tag='blue'),
        ],
    ),
    'a backup is put back that has a task deleted and forgotten since': (
        'restores and forgetting',
        THREE,
        [
            step(1, 'create_task', 'paris', owner='p1'),
            step(2, 'meet', 'paris'),
            step(3, 'back_up', 'rennes'),
            step(4, 'delete_task', 'paris', task=1),
            step(5, 'meet', 'paris'),
            step(6, 'forget', 'nantes'),
            step(7, 'forget', 'paris'),
            step(8, 'restore', 'rennes'),
        ],
    ),
    'a disk goes back within few writes': (
        'rollbacks',
        TWO,
        [
            step(1, 'back_up', 'rennes'),
            image(2, at='rennes'),
            step(3, 'meet', 'rennes'),
            step(4, 'restore', 'rennes', how='disk'),
            image(5, at='rennes', id='B'),
        ],
    ),
    'an id is reused at a site that knows only the displaced image': (
        'everything',
        THREE,
        [
            image(1, at='rennes', owner='p2'),
            image(2, at='paris', owner='p2'),
            step(4, 'back_up', 'nantes'),
            step(5, 'delete', 'rennes', image=1),
            step(6, 'meet', 'nantes'),
            step(7, 'forget', 'paris'),
            step(9, 'restore', 'nantes'),
            step(16, 'meet', 'nantes'),
            image(20, at='nantes'),
        ],
    ),
    'a backup is copied over the file within few writes': (
        'rollbacks',
        TWO,
        [
            step(1, 'back_up', 'rennes'),
            image(2, at='rennes'),
            step(3, 'meet', 'rennes'),
            step(4, 'restore', 'rennes', how='in place'),
            image(5, at='rennes', id='B'),
        ],
    ),
    'one backup is copied over the file twice': (
        'rollbacks',
        TWO,
        [
            image(at='paris'),
            step(2, 'pull', 'rennes', source='paris'),
            step(3, 'back_up', 'rennes'),
            step(4, 'set_property', 'rennes', image=1, name='a'),
            step(5, 'meet', 'rennes'),
            step(6, 'restore', 'rennes', how='in place'),
            step(7, 'restore', 'rennes', how='in place'),
            step(8, 'set_property', 'rennes', image=1, name='a'),
        ],
    ),
    'a location that other sites need is not taken away': (
        'equal outcomes',
        TWO,
        [
            image(),
            step(2, 'upload', 'paris', image=1),
            step(3, 'add_location', 'paris', image=1, scheme='http'),
            step(4, 'pull', 'rennes', source='paris'),
            step(5, 'remove_location', 'rennes', image=1),
        ],
    ),
    'a site frees its own store before a tombstone goes': (
        'restores and forgetting',
        TWO,
        [
            image(),
            step(2, 'upload', 'paris', image=1),
            step(3, 'meet', 'paris'),
            step(4, 'delete', 'paris', image=1),
            step(5, 'add_location', 'rennes', image=1, scheme='file'),
        ],
    ),
    'a write meets the renewal of its incarnation': (
        'renewals',
        TWO,
        [image(), step(2, 'rename_while_renewed', 'paris', image=1)],
    ),
    'the tombstone of a write that met a renewal': (
        'renewals',
        TWO,
        [
            image(),
            step(2, 'rename_while_renewed', 'paris', image=1),
            step(3, 'delete', 'paris', image=1),
        ],
    ),
    'only an audit got what a site wrote before it rejoined': (
        'retirement',
        THREE,
        [
            image(),
            step(2, 'audit', 'nantes'),
            step(3, 'retire', 'rennes', site='paris'),
            step(4, 'pull', 'nantes', source='rennes'),
        ],
    ),
    'only an audit got what a site wrote and deleted before it was retired': (
        'retirement and forgetting',
        THREE,
        [
            image(),
            step(2, 'delete', 'paris', image=1),
            step(3, 'audit', 'nantes'),
            step(4, 'retire', 'rennes', site='paris'),
            step(5, 'pull', 'nantes', source='rennes'),
        ],
    ),
    'a retired site has what a name that others closed left with it': (
        'retirement and restores',
        THREE,
        [
            step(1, 'back_up', 'paris'),
            image(2, at='paris'),
            step(3, 'audit', 'rennes'),
            image(4, at='paris', id='B'),
            step(5, 'audit', 'nantes'),
            step(6, 'restore', 'paris'),
            step(7, 'retire', 'paris', site='nantes'),
            step(8, 'meet', 'paris'),
            step(9, 'meet', 'paris'),
        ],
    ),
    'only an audit got what a site wrote before it was restored': (
        'restores',
        TWO,
        [
            step(1, 'back_up', 'paris'),
            image(2),
            step(3, 'audit', 'rennes'),
            step(4, 'restore', 'paris'),
        ],
    ),
    'only a torn pull got what a site wrote before it was restored': (
        'restores',
        TWO,
        [
            step(1, 'back_up', 'paris'),
            image(2),
            step(3, 'pull', 'rennes', source='paris', torn=1),
            step(4, 'restore', 'paris'),
        ],
    ),
    'a namespace is deleted and made again, another was made elsewhere': (
        'namespaces',
        TWO,
        [
            step(1, 'create_namespace', 'paris', name='y', owner='p1'),
            step(2, 'create_namespace', 'rennes', name='y', owner='p2'),
            step(3, 'delete_namespace', 'paris', namespace=1),
            step(4, 'pull', 'paris', source='rennes'),
            step(5, 'create_namespace', 'paris', name='y', owner='p2'),
        ],
    ),
    'a namespace that was replaced comes back by a third site': (
        'namespaces',
        THREE,
        [
            step(1, 'create_namespace', 'paris', name='y', owner='p2'),
            step(2, 'pull', 'rennes', source='paris'),
            step(3, 'delete_namespace', 'paris', namespace=1),
            step(4, 'create_namespace', 'nantes', name='y', owner='p2'),
            step(5, 'create_namespace', 'paris', name='y', owner='p2'),
        ],
    ),
    'a deleted namespace comes back for good': (
        'namespaces',
        THREE,
        [
            step(1, 'create_namespace', 'paris', name='y', owner='p2'),
            step(2, 'delete_namespace', 'paris', namespace=1),
            step(3, 'create_namespace', 'rennes', name='y', owner='p1'),
            step(4, 'pull', 'nantes', source='rennes'),
            step(5, 'delete_namespace', 'rennes', namespace=3),
            step(6, 'pull', 'rennes', source='paris'),
            step(7, 'create_namespace', 'rennes', name='y', owner='p2'),
        ],
    ),
    'a displaced namespace is shown under two names': (
        'namespaces at 4 and 5',
        FIVE,
        [
            step(7, 'create_namespace', 'lille', name='x', owner='p2'),
            step(8, 'create_namespace', 'paris', name='x', owner='p1'),
            step(9, 'delete_namespace', 'lille', namespace=7),
            step(10, 'pull', 'lyon', source='lille'),
            step(13, 'create_namespace', 'lyon', name='x', owner='p2'),
            step(22, 'pull', 'lyon', source='paris'),
            step(26, 'pull', 'nantes', source='lille'),
            step(27, 'pull', 'rennes', source='paris'),
            step(28, 'describe', 'rennes', namespace=8),
        ],
    ),
    'a site that rejoined is told what it had before': (
        'everything',
        ('paris', 'rennes', 'nantes', 'lyon'),
        [
            step(
                11, 'create', 'lyon', id='B', owner='p2', visibility='shared'
            ),
            step(12, 'forget', 'rennes'),
            step(14, 'retire', 'paris', site='lyon'),
            step(29, 'set_property', 'lyon', image=11, name='b'),
            step(32, 'audit', 'nantes'),
            step(37, 'remove_property', 'nantes', image=11, name='b'),
        ],
    ),
    'an audit stops the resending of a tombstone that a peer has forgotten': (
        'everything',
        THREE,
        [
            image(),
            step(2, 'meet', 'paris'),
            step(3, 'cut', 'paris', other='rennes'),
            step(4, 'rename', 'rennes', image=1),
            image(5, 'rennes', 'B'),
            step(6, 'pull', 'nantes', source='rennes', torn=1),
            step(7, 'retire', 'paris', site='rennes'),
            step(8, 'delete', 'paris', image=1),
            step(9, 'pull', 'nantes', source='paris'),
            *(step(n, 'forget', THREE[n % 2 * 2]) for n in range(10, 16)),
        ],
    ),
}


@pytest.mark.parametrize('name', REGRESSIONS)
def test_p4_regression_history_passes(name):
    family, sites, steps = REGRESSIONS[name]
    problem = replay(family, 0, sites, steps)
    assert problem is None, problem


@pytest.mark.parametrize(
    ('family', 'seed'),
    [('everything', 4021930836), ('everything on files', 657010851)],
    ids=['replaced', 'forgotten'],
)
def test_p4_bootstrap_of_the_only_site_that_knew_of_a_deletion(family, seed):
    assert run(family, seed) is None


def test_p4_an_audit_ends_the_resending_that_a_third_site_causes():
    """A readmitted site cannot seal its former incarnation while another site
    has a deletion marker in place of the tombstone with its last write.
    """
    assert run('everything on files', 3728263774) is None
