# SPDX-License-Identifier: Apache-2.0
"""The Glance client of compute hosts."""

import pytest
import requests
from keystoneauth1 import adapter, session

from glance_geo_boot.errors import GlanceError
from glance_geo_boot.glance import Glance


def test_a_closed_connection_is_retried_once(requests_mock):
    closed = {'exc': requests.ConnectionError}
    requests_mock.get(
        'http://glance/v2/images/a', [closed, {'json': {'id': 'a'}}, closed]
    )
    glance = Glance(
        adapter.Adapter(session.Session(), endpoint_override='http://glance')
    )
    assert glance.show('a') == {'id': 'a'}
    with pytest.raises(GlanceError):
        glance.show('a')
