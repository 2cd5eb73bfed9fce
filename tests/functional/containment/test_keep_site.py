# SPDX-License-Identifier: Apache-2.0
"""A site that stays a member accepts the revert of its own writes (P4)."""

import pytest

from tests.support.records.signed_sites import location

DATA = bytes(range(256)) * 400
OTHER_DATA = DATA[::-1]


@pytest.fixture
def sites(make_cloud):
    """The core site paris, and two edge sites."""
    cloud = make_cloud('paris', 'rennes', 'lyon', edge=['rennes', 'lyon'])
    return cloud, *cloud


def revert(paris, since='2000-01-01'):
    return paris.run('site', 'revert', 'lyon', '--since', since, '--keep-site')


def assert_agreement(cloud, images):
    """Check that all sites have the same records, and list these images."""
    cloud.sleep(30)
    for node in cloud:
        assert node.images.list().keys() == {*images}
        assert not node.run('quarantine', 'list')
        assert not node.run('conflicts', 'list')
        node.run('audit')


@pytest.mark.parametrize('uploader', [None, 'paris', 'lyon'])
def test_p4_a_reverted_upload_is_not_a_lost_race(sites, uploader):
    cloud, paris, _, lyon = sites
    image = paris.images.create()
    cloud.sync()
    lyon.images.upload(image, DATA)
    cloud.sync()
    cloud.isolate(lyon)
    (row,) = revert(paris)
    if uploader == 'paris':
        # lyon receives the revert and the next upload in one record.
        paris.images.upload(image, OTHER_DATA)
    cloud.heal()
    cloud.sync()
    if uploader == 'lyon':
        lyon.images.upload(image, OTHER_DATA)
    assert_agreement(cloud, [image])
    for node in cloud:
        assert node.images.download(image) == (uploader and OTHER_DATA)
    restored = paris.run('trash', 'restore', row['trashed_as'])['id']
    assert paris.images.download(restored) == DATA
    assert_agreement(cloud, [image, restored])


def test_p4_other_reverted_writes_leave_no_difference(sites):
    cloud, paris, _, lyon = sites
    deleted, changed = (paris.images.create(d) for d in (DATA, OTHER_DATA))
    cloud.sync()
    lyon.images.delete(deleted)
    lyon.images.update(changed, name='renamed', protected=True, note='new')
    file = {'loc:7': location('file:///images/7', 'lyon')}
    lyon.records.update('image', changed, lambda present: file)
    lyon.images.create(b'created')
    trashed = lyon.images.create(b'restored')
    lyon.images.delete(trashed)
    lyon.run('trash', 'restore', trashed)
    cloud.sync()
    revert(paris)
    assert_agreement(cloud, [deleted, changed])
    assert lyon.images.download(deleted) == DATA
    shown = lyon.images.show(changed)
    assert (shown.name, len(shown.locations)) == ('image', 1)
