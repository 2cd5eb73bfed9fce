---
fixes:
  - |
    Two agents that ran under one site's name, each with metadata of its own,
    could both report good health. A site that has had to begin anew now asks a
    peer, once a minute, where that one reaches it.
