# SPDX-License-Identifier: Apache-2.0
"""P4, P5: restoring a site from its backup while the other sites keep
running.
"""

import pytest

from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups, restore
from tests.support.callers import ADMIN
from tests.support.deletions import DELETED, Sites
from tests.support.markers import ID


@pytest.fixture
def sites():
    return Sites()


def save(sites, name, directory):
    reader = BackendReader(sites[name].backend, name)
    backups.create(directory, name, f'{name}/{name}', reader, None)


def lose_and_restore(sites, name, directory):
    """Restore a backup into an empty backend."""

    def records():
        sites.stores[name] = RecordStore(MemoryBackend(), name)
        return sites[name]

    return restore.restore(
        directory,
        restore.select_backup(directory, True, False),
        restore.RestoreTarget(f'{name}/{name}', '', '', records, None),
    )


@pytest.mark.parametrize('forgotten', (False, True))
@pytest.mark.parametrize('what', DELETED)
def test_p4_records_deleted_after_the_backup_stay_deleted(
    sites, what, forgotten, tmp_path
):
    kind, make, delete = DELETED[what]
    make(sites.api('paris'))
    sites.meet()
    save(sites, 'paris', tmp_path / 'backup')
    delete(sites.api('rennes'))
    sites.meet()
    if forgotten:
        sites.forget()
    assert lose_and_restore(sites, 'paris', tmp_path / 'backup').needs_catch_up
    with pytest.raises(errors.SiteStale):
        sites['paris'].create('image', 'x', lambda present: {'name': 'x'})
    sites.compare()
    assert not sites.live(kind)
    sites['paris'].create('image', 'x', lambda present: {'name': 'x'})
    sites.meet()
    sites.check_equal()


def test_p4_unreplicated_records_reach_all_sites_after_a_restore(
    sites, tmp_path
):
    """Records that the other sites already have are not sent again (P5)."""
    sites.api('rennes').image_create(ADMIN, {'id': ID, 'status': 'queued'})
    sites.meet()
    sites['paris'].create('image', 'alone', lambda present: {'name': 'mine'})
    save(sites, 'paris', tmp_path / 'backup')
    lose_and_restore(sites, 'paris', tmp_path / 'backup')
    assert not list(
        sites['rennes'].replication.newer(sites['paris'].replication.vector())
    )
    sites.meet()
    for name in ('rennes', 'nantes'):
        assert sites[name].get('image', 'alone') is not None
        assert not list(
            sites['paris'].replication.newer(sites[name].replication.vector())
        )
    sites.check_equal()


def test_a_backup_cannot_be_restored_to_another_site(sites, tmp_path):
    save(sites, 'paris', tmp_path)
    (reason,) = restore.find_blockers(
        tmp_path,
        restore.select_backup(tmp_path, True, True),
        restore.RestoreTarget('rennes/rennes', '', '', None, None),
        None,
    )
    assert 'to node paris/paris, but this node is rennes/rennes' in reason
