# SPDX-License-Identifier: Apache-2.0
"""Round trips to Riak, counted by the server itself."""

import collections

import pytest

from glance_geo.db import api
from tests.support.records.callers import ADMIN
from tests.support.servers import metadata_backends

pytestmark = pytest.mark.real_servers

ID = '00000000-0000-4000-8000-000000000000'


def fill(data_api):
    for number in range(60):
        data_api.image_create(
            ADMIN,
            {
                'id': f'00000000-0000-4000-8000-{number:012d}',
                'status': 'active',
                'name': f'image {number}',
                'owner': 'one',
                'visibility': 'public' if number % 2 else 'private',
            },
        )


def test_on_riak(tmp_path):
    if metadata_backends.os.environ.get('GLANCE_GEO_TEST_RIAK'):
        pytest.skip('only the stand-in counts what it is asked')
    server = metadata_backends.server('riak')
    data_api = api.load(metadata_backends.url('riak', tmp_path))
    # The package can be imported only after the backend has prepared it.
    import riak.pb.messages as m

    fill(data_api)

    def cost(call, *arguments, **options):
        server.calls.clear()
        call(*arguments, **options)
        result = collections.Counter(server.calls)
        return (
            result[m.MSG_CODE_GET_REQ],
            result[m.MSG_CODE_PUT_REQ],
            result[m.MSG_CODE_INDEX_REQ],
        )

    assert cost(data_api.image_get, ADMIN, ID) == (1, 0, 0)
    assert cost(data_api.image_update, ADMIN, ID, {'name': 'x'}) == (1, 1, 0)
    gets, puts, queries = cost(
        data_api.image_get_all,
        ADMIN,
        {'deleted': False, 'os_hidden': False},
        limit=25,
    )
    assert (puts, queries) == (0, 1) and gets <= 32
    data_api.close()
