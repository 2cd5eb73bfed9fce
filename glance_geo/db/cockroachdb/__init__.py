# SPDX-License-Identifier: Apache-2.0
"""oslo.db on CockroachDB, for Glance and for any other OpenStack service.

- ``plugin``: where SQLAlchemy finds us; ``error_translation``: the
  server's errors as oslo.db's, and ``database_errors``, which it lacks
- ``connection`` saves round trips and makes commits certain, with
  ``commits``; ``watchdog`` ends what a silent server keeps waiting
- ``calls`` repeats Glance's data API, as ``call_context`` allows
- ``events`` tells of retries and lost answers
- ``schema`` brings up the tables; ``locality`` places them
"""
