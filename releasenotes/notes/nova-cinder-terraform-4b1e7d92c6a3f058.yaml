---
features:
  - |
    A site fetches the latest metadata of other sites before it returns HTTP
    404 for an image ID (``unknown_image_timeout``).
  - |
    Snapshots inherit only ``geo_zones`` from their base image.
  - |
    Owners can list and resolve the conflicts of their images.
upgrade:
  - |
    The image property ``geo_conflicts`` is now ``os_geo_conflicts``, and
    ``geo_zones`` is limited to 250 bytes. Remove the ``geo_*`` names from
    ``non_inheritable_image_properties`` and ``glance_core_properties``.
