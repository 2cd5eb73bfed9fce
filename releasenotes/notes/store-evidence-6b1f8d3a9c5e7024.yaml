---
features:
  - |
    ``glance-geo store check`` compares the chunk store with what metadata says
    is held at the node, and names what is missing (exit code 2);
    ``--repair`` fetches it. ``glance-geo status`` shows what is damaged
    (``store``: ``damaged``) and what stops collections (``error``).
fixes:
  - |
    An index that lost its log, was emptied, or was replaced by an older one is
    refused, with the advice to make it anew (``glance-geo store
    rebuild-index``). A collection took the packs that it did not know for
    leftovers, and removed them.
  - |
    Damage to any part of an image's manifest stops collections, which
    removed all that a damaged segment named. What is set aside keeps its bytes.
  - |
    An image that was deleted while a collection ran could take the chunks of an
    equal image with it.
  - |
    A chunk folder that was emptied, or put back from a backup, is noticed when
    the agent starts and after each collection: what is not there is withdrawn
    from the holdings, and fetched again where it is wanted.
  - |
    A site promises to keep its copy of an image only after it has read it.
  - |
    Images that are whole at a node are read from a disk that is full or
    read-only.
  - |
    Workers that were forked after the chunk store was opened could lose what
    they had acknowledged when their parent died. uWSGI needs ``lazy-apps =
    true`` if the chunk store is used while the application is loaded; workers
    say so.
