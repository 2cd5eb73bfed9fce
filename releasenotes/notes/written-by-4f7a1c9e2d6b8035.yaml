---
features:
  - |
    ``glance-geo site writes SITE`` lists what a site wrote that is there
    still, and ``glance-geo site revert SITE`` takes it out at every site: for one
    that was hostile, or whose keys were stolen.
