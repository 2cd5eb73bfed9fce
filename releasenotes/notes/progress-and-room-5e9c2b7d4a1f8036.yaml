---
features:
  - |
    ``glance-geo image show`` says the same at every site: bytes held and
    wanted, since when, from whom, the last error and the next try, in one set
    of words. ``image list`` has the sites where an image is missing, the
    metric ``glance_geo_pulls`` how many are on their way or do not fit.
  - |
    An image that placement wants at a site is fetched only if it fits. If
    not, ``image show``, ``status`` and ``check`` say so with the figures, and
    it comes when there is room.
  - |
    ``[geo] geo_upload_reserve`` (5 percent) of a store is left to uploads by
    copies from other sites. An upload that finds no room waits while copies
    that may go make some.
upgrade:
  - |
    ``glance-geo status -f json``: ``pulling`` has fields for each image, not
    a text. ``image show -f json`` has more fields; ``held`` has no error texts
    any more, which are in ``error``.
fixes:
  - |
    Without ``geo_store_size_limit`` the end of the disk is a limit: copies
    that nobody wants make room before uploads fail.
  - |
    A site that wants what no site has, or can give, asks less and less often,
    and again at once when there is news.
  - |
    ``glance-geo store gc`` exits with 1 when something is in its way, and
    names the image.
  - |
    On a full disk metadata can still be deleted: what adds to it is refused
    with 503 while there is room for that. ``metadata export`` and ``site
    bootstrap`` do not fill the disk any more.
