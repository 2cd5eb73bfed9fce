# SPDX-License-Identifier: Apache-2.0
"""Metadata definitions from files: the same records at every site."""

from glance_geo.core.records.resolution import conflicts, resolved_values
from glance_geo.db import api
from glance_geo.db.migration import metadef_files
from tests.support.records import metadef_documents
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import merge_all
from tests.support.records.stored_records import digest_of

documents = metadef_documents.documents  # a fixture


def test_p4_independent_loads_produce_the_same_records(documents):
    paris, rennes, third = (
        api.load('memory://', site=name)
        for name in ('paris', 'rennes', 'nantes')
    )
    for data_api in (paris, rennes):
        assert metadef_files.load(data_api, documents) == len(documents)
        assert metadef_files.load(data_api, documents) == 0
    for data_api in (paris, rennes):
        assert {
            r.key: resolved_values(r)
            for r in data_api.records.list('namespace')
        } == {
            r.key: resolved_values(r) for r in paris.records.list('namespace')
        }
    merge_all(paris, rennes)
    assert digest_of(paris.records) == digest_of(rennes.records)
    spaces = list(paris.records.list('namespace'))
    assert len(spaces) == len(documents)  # none was renamed
    assert not any(conflicts(record) for record in spaces)
    # Replication carries them to a third site.
    for record in list(paris.records.replication.newer({})):
        third.records.merge(record)
    assert len(third.metadef_namespace_get_all(ADMIN)) == len(documents)
    name = documents[0]['namespace']
    assert third.metadef_property_count(ADMIN, name) == len(
        documents[0].get('properties', {})
    )


def test_deleted_namespace_can_be_loaded_again(documents):
    data_api = api.load('memory://')
    metadef_files.load(data_api, documents[:1])
    name = documents[0]['namespace']
    data_api.metadef_namespace_delete(ADMIN, name)
    assert metadef_files.load(data_api, documents[:1]) == 1
    assert data_api.metadef_namespace_get(ADMIN, name)


def test_resource_type_accepts_the_same_names_as_stock():
    """Stock SQL accepts four-byte characters in this name."""
    paris = api.load('memory://', site='paris')
    paris.metadef_namespace_create(
        ADMIN, {'namespace': 'one', 'owner': 'a', 'visibility': 'public'}
    )
    name = '\U0001f600'
    association = paris.metadef_resource_type_association_create(
        ADMIN, 'one', {'name': name, 'prefix': None, 'properties_target': None}
    )
    assert association['name'] == name
    assert name in [
        row['name'] for row in paris.metadef_resource_type_get_all(ADMIN)
    ]
