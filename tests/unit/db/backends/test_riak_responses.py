# SPDX-License-Identifier: Apache-2.0
"""Our parser of Riak responses agrees with the parser of the Riak client."""

import pytest

from glance_geo.db.backends.riak import client_import
from glance_geo.db.backends.riak.responses import RiakResponse

riak = client_import.load()


def random_response(rng, kind):
    """Return a random response with every field that Riak may set."""
    message = kind(vclock=rng.randbytes(rng.choice((0, 9, 300))))
    if kind is riak.pb.riak_kv_pb2.RpbGetResp:
        message.unchanged = rng.random() < 0.5
    for _ in range(rng.randrange(4)):
        content = message.content.add(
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
    return message


def read(kind, text, decode):
    """Return the client's interpretation of a response."""
    message = kind()
    message.ParseFromString(text)
    client = riak.RiakClient()
    riak_object = riak.RiakObject(client, client.bucket('b'), 'k')
    getattr(riak.codecs.pbuf.PbufCodec(), decode)(riak_object, message)
    client.close()
    return (
        riak_object.vclock.encode('binary'),
        [
            (sibling.encoded_data, sibling.exists)
            for sibling in riak_object.siblings
        ],
    )


@pytest.mark.parametrize(
    'name, decode',
    (('RpbGetResp', 'decode_get'), ('RpbPutResp', 'decode_put')),
)
def test_responses_are_parsed_like_the_riak_client_does(name, decode, rng):
    kind = getattr(riak.pb.riak_kv_pb2, name)
    for _ in range(50):
        text = random_response(rng, kind).SerializeToString()
        assert read(RiakResponse, text, decode) == read(kind, text, decode)


def test_truncated_response_is_rejected(rng):
    text = random_response(rng, riak.pb.riak_kv_pb2.RpbGetResp)
    text.content.add(value=b'x' * 100)
    text = text.SerializeToString()
    with pytest.raises((ValueError, IndexError)):
        RiakResponse().ParseFromString(text[:-3])
