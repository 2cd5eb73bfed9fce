---
features:
  - |
    Images that do not say where they are to be go by the new option
    ``default_placement``: by owner, visibility or any property, such as
    ``image_type=snapshot geo_policy=local``. The site at which an image is
    created writes that down, for all sites. ``glance-geo image show`` says
    where a placement comes from.
