---
fixes:
  - |
    A download that ``glance-geo transfer pause`` has paused at the receiving
    site now has the state ``paused`` instead of ``failed``, and raises no
    alert for failing downloads. The new state appears in the commands, the
    HTTP API, the events, the status page and the ``glance_geo_pulls`` metric.
