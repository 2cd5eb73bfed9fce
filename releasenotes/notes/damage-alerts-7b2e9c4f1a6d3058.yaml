---
fixes:
  - |
    An image that its home site is still downloading, for example during a
    drain, is no longer reported as damaged. The alert for a damaged image ends
    when the image is repaired or deleted.
  - |
    ``glance-geo check`` and ``/healthz`` report an agent that fails to process
    changed image records.
