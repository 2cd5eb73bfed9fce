---
features:
  - |
    What users write as metadata is bounded by ``metadata_value_limit``,
    ``metadata_record_limit`` and ``metadata_project_limit``; a write beyond is
    answered 413.
  - |
    Who may set where an image's bits are kept (``geo_policy``, ``geo_sites``)
    is the policy rule ``geo:set_placement``; ``oslopolicy-sample-generator
    --namespace glance_geo`` writes it.
  - |
    An image that is elsewhere is read also where the store is full or can not
    be written to: its bytes are passed on and not kept.
upgrade:
  - |
    Policies and sites that do not exist are refused with 400, as are all other
    properties whose names begin with ``geo_``. Images that have such keep them.
  - |
    One value of metadata has at most 64 KiB, and a record 1 MiB (4 MiB before).
    What is larger stays, and can be made smaller.
fixes:
  - |
    Properties, members and locations that were removed left markers in an
    image's record for ever, and each new membership its predecessor's answer.
    They go once every site has heard of the removal.
  - |
    A namespace that was deleted and created again and again, without a pause
    in between, grew for ever.
  - |
    A record that many sites made too large at once, or that was stored before
    there were bounds, was sent by nobody, and all that was written after it
    again with each exchange. It is made smaller, and what made way is kept for
    review.
  - |
    ``os_geo_conflicts`` shows the beginnings of long values: lists carried all of
    them.
