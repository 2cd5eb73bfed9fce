---
features:
  - |
    ``etc/apache`` and ``etc/eventlet`` have samples for mod_wsgi and for
    Glance's own server. The guide's page "Releases" says what was tested with
    which release of Glance.
upgrade:
  - |
    glance-api, the agent and ``glance-geo`` end at their start, with one line,
    if Python, SQLite or a library is of a version that glance_geo does not
    accept. ``glance-geo --version`` tells so before anything is restarted.
fixes:
  - |
    Under the eventlet server of Glance 30 to 32, a worker hung when two of its
    requests wrote at once, and the server did not start where trio is
    installed.
  - |
    A busy node, a peer that lies, or a link that is cut one way no longer
    make the same chunks cross a link three times and more.
