---
features:
  - |
    The new distribution ``python-glance-geo-client`` (in ``client/``) adds ``openstack image
    site``, ``replica``, ``placement``, ``conflict``, ``trash`` and ``transfer`` commands. It
    does not need Glance on the user's machine.
  - |
    With that plugin, ``--os-scope`` (or ``OS_SCOPE``, ``OS_SCOPE_IMAGE``) chooses the sites at
    which any ``openstack image`` command runs. Each site must be a region of the same
    name in the service catalogue. Without a scope, commands behave as before.
