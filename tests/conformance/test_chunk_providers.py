# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for ``ChunkProvider``: a peer agent, with and without a
bandwidth limit.
"""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.pki import ca
from tests.support.agents import IMAGE, Site, data_of


class Case:
    """A provider of an image's chunks.

    :ivar away: function that makes the provider unreachable
    """

    def __init__(self, provider, site, manifest, away):
        self.provider, self.manifest, self.away = provider, manifest, away
        view = site.store.view([IMAGE], manifest)
        root = view.manifest()
        self.names = [
            manifest,
            *(ref.name for ref in root.segments),
            *dict.fromkeys(
                extent.name
                for ref in root.segments
                for extent in view.segment(ref)
                if extent.name
            ),
        ]

    def ask(self, names):
        with self.provider.chunks(IMAGE, self.manifest, names) as frames:
            return list(frames)


@pytest.fixture(params=['peer', 'limited'])
def case(request, tmp_path):
    ca.create_authority(tmp_path / 'ca')
    paris, rennes = (
        Site(name, tmp_path, tmp_path / 'ca') for name in ('paris', 'rennes')
    )
    for site in (paris, rennes):
        site.serve()
    paris.connect([rennes])
    rennes.connect([paris])
    manifest = paris.create(data_of(3_000_000))
    provider = rennes.agent.peers['paris']
    if request.param == 'limited':
        traffic = rennes.agent.transfers.traffic
        # The limit is below the image size, so several requests are
        # needed.
        traffic.incoming.set_limits({'paris': RateSchedule(2_500_000)})
        provider = traffic.limited(provider, 'paris')
    yield Case(provider, paris, manifest, paris.serving.stop)
    for site in (paris, rennes):
        site.stop()


def test_a_provider_has_a_label(case):
    assert case.provider.label


def test_p2_requested_chunks_are_returned_in_order(case):
    for names in (case.names, case.names[::-1], case.names[:1]):
        assert [name_of(block) for block in case.ask(names)] == names


def test_a_request_can_be_repeated(case):
    assert case.ask(case.names[:5]) == case.ask(case.names[:5])


def test_an_unknown_chunk_is_returned_empty(case):
    unknown = name_of(b'of no image')
    blocks = case.ask([case.names[0], unknown, case.names[1]])
    assert blocks[1] == b''
    assert [name_of(blocks[0]), name_of(blocks[2])] == case.names[:2]


def test_a_stopped_provider_is_unreachable(case):
    case.away()
    with pytest.raises(errors.Unreachable):
        case.ask(case.names)
