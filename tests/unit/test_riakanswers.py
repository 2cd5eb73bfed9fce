# SPDX-License-Identifier: Apache-2.0
"""Riak's answers are read as the client's own reader reads them."""

import pytest

from glance_geo.db.backends.riak import client_import
from glance_geo.db.backends.riak.responses import RiakResponse

riak = client_import.load()


def some(rng, kind):
    """Return an answer with all that Riak may put into one."""
    made = kind(vclock=rng.randbytes(rng.choice((0, 9, 300))))
    if kind is riak.pb.riak_kv_pb2.RpbGetResp:
        made.unchanged = rng.random() < 0.5
    for _ in range(rng.randrange(4)):
        content = made.content.add(
            value=rng.randbytes(rng.choice((0, 1, 127, 128, 70_000))),
            content_type=b'application/octet-stream',
            vtag=b'v',
            last_mod=rng.getrandbits(31),
            last_mod_usecs=rng.getrandbits(19),
        )
        content.links.add(bucket=b'b', key=b'k', tag=b't')
        content.usermeta.add(key=b'k', value=b'v')
        for _ in range(rng.randrange(70)):
            content.indexes.add(key=b'up_bin', value=b'x' * rng.randrange(200))
        if rng.random() < 0.5:
            content.deleted = not content.value and rng.random() < 0.5
    return made


def read(kind, text, decode):
    """Return what the client makes of an answer."""
    message = kind()
    message.ParseFromString(text)
    client = riak.RiakClient()
    found = riak.RiakObject(client, client.bucket('b'), 'k')
    getattr(riak.codecs.pbuf.PbufCodec(), decode)(found, message)
    client.close()
    return (
        found.vclock.encode('binary'),
        [(each.encoded_data, each.exists) for each in found.siblings],
    )


@pytest.mark.parametrize(
    'name, decode',
    (('RpbGetResp', 'decode_get'), ('RpbPutResp', 'decode_put')),
)
def test_answers_are_read_as_by_the_clients_own_reader(name, decode, rng):
    kind = getattr(riak.pb.riak_kv_pb2, name)
    for _ in range(50):
        text = some(rng, kind).SerializeToString()
        assert read(RiakResponse, text, decode) == read(kind, text, decode)


def test_an_answer_that_is_cut_short_is_none(rng):
    text = some(rng, riak.pb.riak_kv_pb2.RpbGetResp)
    text.content.add(value=b'x' * 100)
    text = text.SerializeToString()
    with pytest.raises((ValueError, IndexError)):
        RiakResponse().ParseFromString(text[:-3])
