---
features:
  - |
    glance-api can serve ``/v2/geo``: sites, replicas with progress, placement,
    write barriers, transfers, conflicts, trash and events. Add
    ``egg:glance_geo#geo`` before ``rootapp`` in the paste pipeline. The policy
    rules ``geo:*`` say who may what.
  - |
    ``glance-geo`` has the new commands ``image pull``, ``image evict``,
    ``pull list``, ``pull retry`` and ``link list``. ``image list`` takes
    ``--missing``, ``--site``, ``--policy`` and ``--at-risk``.
fixes:
  - |
    ``glance-geo conflicts resolve --value`` refuses a value of the wrong type,
    which other sites would not have accepted.
  - |
    ``glance-geo image list`` no longer says that a spread image is missing at
    sites that have their share.
  - |
    An unforeseen error during an upload could show its own text to the user.
    More refusals say what to do, and a read that fails because transfers are
    paused says so.
