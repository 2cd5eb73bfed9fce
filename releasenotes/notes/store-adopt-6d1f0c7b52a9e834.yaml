---
features:
  - |
    ``glance-geo store adopt`` takes over an existing Glance: it migrates the
    metadata, copies the images of the old store into the geo store, verifies
    them against ``os_hash_value``, and reports what could not be copied. It
    can be interrupted and repeated. Old copies are deleted only with
    ``--delete-old``. See "Adopting an existing Glance".
