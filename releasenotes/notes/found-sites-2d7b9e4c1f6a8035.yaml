---
features:
  - |
    ``glance-geo site invite``, at any site, prints a token, with which a new one
    joins the others while they run: ``glance-geo site join`` fetches its keys and
    all metadata. The token counts for an hour, and once.
  - |
    ``glance-geo site admit`` also lets a new site in, without a restart.
  - |
    ``glance-geo site drain`` brings what only this site has to others, and says when
    it may be switched off; ``glance-geo site leave`` also has another site release
    it.
  - |
    ``glance-geo site list`` says which sites are ``alive``, ``suspect`` (another
    one reaches them, or nobody could be asked) or ``down``, and their releases.
  - |
    ``glance-geo check`` warns of a site whose clock differs by more than a minute.
  - |
    A new site is known everywhere once one site names it: each site tells the
    others where its agent is reached, and they exchange with it within a minute.
    Nobody edits ``[glance_geo] peers`` at other sites, or restarts their agents.
    Sites that are retired, or that nobody lets in any more, are dropped in the same
    way.
upgrade:
  - |
    The states ``reachable``, ``unreachable`` and ``not tried yet`` of ``glance-geo
    site list`` are ``alive``, ``suspect`` or ``down`` now.
  - |
    Sites now call all others that are let in, not only those in their own
    ``peers``. The address is that of the site's own entry in ``peers``, or else the
    first one of its certificate with the port of ``listen``;
    ``[glance_geo] advertise_address`` says otherwise, and ``none`` tells nobody, for
    a site that only some can reach. What is in ``peers`` is reached as before.
