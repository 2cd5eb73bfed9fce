---
features:
  - |
    The operator guide begins with "Three sites from nothing", with a Keystone
    at each site, and has chapters on planning, installing, servers and
    identity. A test types its commands into fresh Debian 13 machines.
  - |
    ``deploy/debian/build`` makes packages for Debian 13 that leave the
    distribution's Glance as it is. ``deploy`` also has a container file and a
    compose file with three sites, and ``etc`` a unit for glance-api and
    configurations for uWSGI and gunicorn.
