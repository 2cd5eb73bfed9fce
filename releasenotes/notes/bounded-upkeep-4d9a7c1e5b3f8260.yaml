---
fixes:
  - |
    A collection with nothing to do costs next to nothing: it looks at the
    images that changed, and at 200 more each time. It looked at all, each ten
    minutes; a start read the table of references once for each image.
  - |
    Audits and bootstraps do not time out with many records: they compare and
    send metadata a piece at a time, and go on where they were cut off.
  - |
    While an image is on its way, how far it is is counted as its chunks come,
    and told at every site, also while no reader waits for it. All of its
    manifest was looked for every two seconds.
  - |
    What the packs take is counted as they are written: with
    ``geo_store_size_limit``, all of them were listed for each request and every
    two seconds.
  - |
    An image whose metadata can not be read keeps no other image from being
    settled, looked at or evicted.
