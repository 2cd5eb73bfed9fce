# SPDX-License-Identifier: Apache-2.0
"""P4: a busy site still serves its records, although a complete response takes
longer than the peer's timeout.
"""

from glance_geo.core.records import codec
from glance_geo.db.records.record_store import RecordStore


def test_p4_a_busy_site_sends_records_before_the_response_is_complete(
    make_cloud, monkeypatch
):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    rennes.stop()
    keys = [f'image/{paris.images.create()}' for _ in range(8)]
    sign = RecordStore.sign

    def sign_slowly(records, record):
        cloud.sleep(2)
        return sign(records, record)

    monkeypatch.setattr(RecordStore, 'sign', sign_slowly)
    client = rennes.client(paris)
    for request in (client.records({}), client.states(keys)):
        with request as frames:
            assert {codec.decode_frame(f).key for f in frames} >= {*keys}
