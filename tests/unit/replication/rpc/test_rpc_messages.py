# SPDX-License-Identifier: Apache-2.0
"""The checks that all RPC messages share, and the route tables."""

import msgspec
import pytest
from benchlib import inprocess

from glance_geo.core import errors
from glance_geo.replication.rpc import framing, local_messages, messages
from tests.support.records.stored_records import memory_store

NAME = bytes(32)
BLOCK = {'image': 'i', 'manifest': NAME, 'number': 0}


def decode(document):
    return messages.decode(
        framing.pack(document), messages.BlockRequest, 'the request'
    )


@pytest.mark.parametrize(
    'change, field',
    [
        ({'image': ''}, 'image'),
        ({'image': 'x' * 65}, 'image'),
        ({'manifest': b'short'}, 'manifest'),
        ({'manifest': 'A' * 43 + '='}, 'manifest'),  # 32 bytes as base64
        ({'bases': [['i', NAME], None]}, r'bases\[1\]'),
        ({'bases': [['i', NAME]] * 17}, 'bases'),
        ({'number': True}, 'number'),
    ],
)
def test_p7_an_error_names_the_malformed_field(change, field):
    with pytest.raises(errors.PeerMisbehaved, match=f'malformed.*{field}'):
        decode({**BLOCK, **change})


def test_p7_an_error_does_not_repeat_control_characters():
    body = framing.pack({'bootstrap': '\x1b[2J\n' * 1000})
    with pytest.raises(errors.PeerMisbehaved) as caught:
        messages.decode(body, messages.RecordsRequest, 'the request')
    assert str(caught.value).isprintable() and len(str(caught.value)) < 500


@pytest.mark.parametrize(
    'value',
    [b'\x91' * 100_000 + b'\x00', b'\xdd\x00\x10\x00\x00' + b'\x90' * 2**20],
    ids=['deep', 'wide'],
)
def test_p7_unchecked_fields_are_bounded(value):
    with pytest.raises(errors.PeerMisbehaved):
        messages.decode(
            b'\x81\xa4news' + value, messages.Notification, 'the request'
        )


def test_unknown_fields_are_ignored():
    assert decode({**BLOCK, 'later': [1, {2: 3}]}) == decode(BLOCK)


def test_p6_default_values_are_not_sent():
    assert messages.encode(messages.Notification()) == framing.pack({})
    idle_pull = messages.RecordsRequest(base=bytes(16), changed={})
    assert messages.encode(idle_pull) == framing.pack(
        {'base': bytes(16), 'changed': {}}
    )


def test_every_route_has_its_own_path_and_valid_types():
    for module, table in (
        (messages, messages.PEER_ROUTES),
        (local_messages, local_messages.LOCAL_ROUTES),
    ):
        for route in vars(module).values():
            if isinstance(
                route, messages.PeerRoute | local_messages.LocalRoute
            ):
                assert table[route.path] is route
                msgspec.msgpack.Decoder(route.request)
                if route.response is not messages.FrameStream:
                    msgspec.msgpack.Decoder(route.response)


@pytest.mark.parametrize('caller, status', [('rennes', 400), ('lyon', 403)])
def test_p7_a_caller_is_authorized_before_its_request_is_checked(
    caller, status
):
    records = memory_store('paris')
    server = inprocess.record_server('paris', records, ['rennes'])
    response = inprocess.deliver(
        server,
        inprocess.certificate(caller, caller),
        messages.STATES.path,
        framing.pack({'keys': 7}),
    )
    assert response.status_int == status
