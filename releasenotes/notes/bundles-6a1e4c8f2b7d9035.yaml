---
features:
  - |
    ``glance-geo bundle create --for SITE FOLDER`` writes what a site lacks, its
    records and the chunks of the images that placement wants there, into a
    folder that is carried to it; ``glance-geo bundle import FOLDER`` takes it in.
    When the link heals, no image crosses it again. ``glance-geo bundle inventory
    FILE`` lists what a site has, where others have not heard of it for long. See
    "Images without a link" in the operator guide.
