# SPDX-License-Identifier: Apache-2.0
"""Signed records in backups, exports and migrations (P10)."""

import contextlib

import pytest

from glance_geo.core.roles import Role
from glance_geo.db.backends import open_backend
from glance_geo.db.migration.copy import RecordSource
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups, metadata, restore
from tests.support.records import signed_sites

cloud = signed_sites.cloud  # a fixture


def by_backup(source, target, path):
    backups.create(path, source.site, 'node', source, None)
    node = restore.RestoreTarget('node', '', '', lambda: target, None)
    assert not restore.restore(path, backups.read(path), node).rejected


def by_export(source, target, path):
    metadata.export(source, str(path))
    metadata.import_file(target, str(path))


def by_migration(source, target, path):
    # The command opens its target without keys.
    metadata.migrate(
        RecordSource(source), RecordStore(target.backend, target.site)
    )


@pytest.mark.parametrize('site', ['paris', 'rennes'])
@pytest.mark.parametrize('copy', [by_backup, by_export, by_migration])
def test_peers_accept_the_records_of_a_copied_site(
    cloud, tmp_path, site, copy
):
    images = [cloud.create(home) for home in (site, 'lille', 'nantes')]
    cloud.sync()
    for image in images:
        cloud.write('lyon', image, {'min_ram': 1})
    cloud.sync()
    images.append(cloud.create(site))
    for image in images:
        cloud.write(site, image, {'name': 'not signed yet'})
    old = cloud[site]
    with contextlib.closing(open_backend(f'sqlite:///{tmp_path}/m.db')) as new:
        cloud[site] = RecordStore(new, site, keys=old.keys)
        copy(old, cloud[site], tmp_path / 'copy')
        # A new site has no signatures except those from the copy.
        cloud.add('brest', Role.EDGE)
        for peer in ('brest', 'lille', 'nantes'):
            cloud.send(site, peer)
            assert not cloud.quarantined(peer)
            for image in images:
                # A core site's countersignature changes only the context.
                received = cloud[peer].get('image', image)
                assert received.fields == old.get('image', image).fields


def test_a_core_site_trusts_an_imported_file(cloud, tmp_path):
    """This is why the help of ``backup restore`` has a warning."""
    image, forged = cloud.create('paris'), {'data': signed_sites.data('b')}
    cloud.sync()
    thief = RecordStore(cloud['lyon'].backend, 'lyon')
    thief.update('image', image, lambda present: forged)
    by_export(thief, cloud['paris'], tmp_path / 'export')
    cloud.send('paris', 'rennes')
    assert cloud.values('rennes', image)['data'] == forged['data']
