---
features:
  - |
    The ``ipfs`` store keeps images at a site's node of IPFS (Kubo): every byte
    read is checked against a CID, pins follow placement, a file is unpinned
    with its last image. ``enabled_backends = swarm:ipfs``, extra ``ipfs``.
  - |
    The geo store can offer its chunks to a swarm and take missing ones from it
    (``[geo] geo_ipfs_api``, ``geo_ipfs_publish``, ``geo_ipfs_prefer``).
  - |
    ``glance-geo ipfs init`` makes a Kubo for a private network of the
    operator's sites; ``ipfs show`` and ``ipfs gc`` look after it.
  - |
    An agent works at a node that has no geo store.
upgrade:
  - |
    ``glance-geo image show`` has a row per site and store, and a column
    ``Store``.
fixes:
  - |
    One image whose pull fails does not hold up the pulls of others for five
    seconds each.
