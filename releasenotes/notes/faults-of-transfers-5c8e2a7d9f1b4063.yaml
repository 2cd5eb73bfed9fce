---
fixes:
  - |
    A download that has begun waits up to ``read_stall_timeout`` for the node's own
    agent too: it does not break any more when the agent is started again.
  - |
    Reads of an image that is fetched from other sites no longer fail with its
    origin at hand: when several begin at the same moment, when a site that
    fetches the image too fails to pass its part on, and when the node's disk was
    full for a while.
  - |
    A manifest that lists the same part of an image a great many times, as one
    made up by a hostile site can, no longer keeps agents busy for hours.
