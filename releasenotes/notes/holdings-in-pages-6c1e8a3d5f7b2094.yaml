---
features:
  - |
    What a node holds is not told in a record for each image any more, once it is whole
    there: hundreds of images share one. 100,000 images at 500 sites are 128,000 records
    at each site instead of 50 million. ``glance-geo image show -f json`` does not tell
    the number of chunks (``chunks``, ``of``) of such an image.
