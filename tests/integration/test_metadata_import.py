# SPDX-License-Identifier: Apache-2.0
"""Records that ``metadata import`` adds to one site reach the others (P4)."""

from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import metadata
from tests.support import manual_sync
from tests.support.agents import IMAGE

sites = manual_sync.sites  # a fixture


def test_p4_an_import_replicates_although_all_vectors_cover_it(
    sites, tmp_path
):
    """A readmitted site imports the writes that it made after its retirement.
    By then, the sites have pruned the incarnation that made those writes.
    """
    former = RecordStore(MemoryBackend(), 'nantes')
    former.create('image', IMAGE, lambda present: {'name': 'only at nantes'})
    path = str(tmp_path / 'unseen.geo')
    metadata.export(former, path)
    for site in sites.values():
        site.records.replication.advance(former.replication.vector())

    records = sites['nantes'].records
    assert metadata.import_file(records, path).changed == 1
    manual_sync.sync(sites, 'paris', 'nantes')
    assert sites['paris'].records.get('image', IMAGE) == records.get(
        'image', IMAGE
    )
    vector = records.replication.vector()
    assert metadata.import_file(records, path).changed == 0
    assert records.replication.vector() == vector
