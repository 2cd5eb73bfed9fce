---
security:
  - |
    A retired site's key took itself back by asking for the records of a site
    that begins anew. Retirement now revokes, for good, all certificates that
    were issued to the site until then; it comes back only with new keys, after
    ``glance-geo site admit`` at another site.
  - |
    A certificate of the authority was enough to be served. Now a site has to be
    named in ``[glance_geo] peers``, here or at a site that is let in itself;
    taken out everywhere, it is shut out.
  - |
    ``glance-geo keys revoke`` makes all sites refuse the keys that a site had
    before its present ones.
features:
  - |
    Certificates no longer end without a word: days left are in ``glance-geo
    site list``, ``status``, ``check`` and the metrics, and from 30 days on in
    the agent's log once a day. Errors of TLS say whose certificate is the
    trouble, and what to do.
  - |
    ``glance-geo keys list`` and ``keys renew``, where the authority is: it
    remembers what it issued. ``site init`` and ``keys renew`` take ``--days``.
  - |
    The agent takes changed certificates, keys and authorities without a
    restart, within a minute or on SIGHUP (``systemctl reload``).
  - |
    Another authority takes the place of the first without a moment in which
    sites refuse each other: ``glance-geo ca init --replaces``, ``ca finish``.
    The guide has the steps.
