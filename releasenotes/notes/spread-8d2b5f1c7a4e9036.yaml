---
features:
  - |
    ``geo_policy=spread`` has several sites keep a part of an image each, so that
    none has to have room for all of it. Every site can read it.
