# SPDX-License-Identifier: Apache-2.0
"""The API, the commands and the status page agree on the state of a site."""

from unittest import mock

import pytest

from glance_geo.core.placement.prefetch import PrefetchRequest, to_document
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.site_info import SiteInfo
from glance_geo.operations import prefetch_status
from glance_geo.rest import images as rest_images
from tests.support.sites import status_sites

site = status_sites.site  # a fixture


class AgentWithoutLiveReports:
    def call(self, path, request):
        return {'reports': []}


def state_in_the_api(site, image):
    call = mock.Mock(sees_details=False)
    call.site = mock.Mock(
        records=site.records, agent=AgentWithoutLiveReports(), known=()
    )
    call.image.record = site.records.get('image', image)
    call.is_allowed.return_value = False
    call.page = lambda name, rows, *order: {name: list(rows)}
    (row,) = (
        row
        for row in rest_images.list_replicas(call)['replicas']
        if row['site'] == 'rennes'
    )
    return row['state'], int(row['percent'])


def state_in_the_prefetch_list(site):
    (row,), _ = prefetch_status.get_status(
        site.records, AgentWithoutLiveReports()
    )
    return row.progress.state, int(row.progress.percent)


def state_on_the_page(site):
    (cell,) = (
        cell
        for cell in site.event('row')['cells']
        if 'rennes' in cell['sites']
    )
    return cell['state'], cell['percent']


@pytest.mark.parametrize(
    'reports, expected',
    [
        ([('failed', 80), ('pulling', 10)], ('pulling', 10)),
        ([('waiting', 0), ('failed', 60)], ('failed', 60)),
        ([('does not fit', 0), ('waiting', 0)], ('waiting', 0)),
        ([('failed', 0)], ('failed', 0)),
        ([('pulling', 99), (None, 100)], ('complete', 100)),
    ],
)
def test_p9_all_interfaces_show_one_state_for_a_site_with_two_nodes(
    site, reports, expected
):
    nodes = {'rennes/a': 'a:1', 'rennes/b': 'b:1'}
    description = SiteInfo('rennes', nodes=nodes).to_document()
    site.records.update('site', 'rennes', lambda _: {'site': description})
    image = site.image('cirros')
    request = {
        PREFETCHES.field('rennes'): to_document(PrefetchRequest(1 << 52))
    }
    site.records.update('placement', image, lambda _: request)
    for node, (state, percent) in zip('ab', reports, strict=False):
        pull = {'state': state} if state else {}
        site.report_replica(image, 'rennes', percent, node, **pull)
    site.follow()
    assert state_in_the_api(site, image) == expected
    assert state_in_the_prefetch_list(site) == expected
    assert state_on_the_page(site) == expected
