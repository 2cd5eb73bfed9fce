---
features:
  - |
    ``glance-geo status`` lists what the agent does again and again (``workers``):
    when each last did so, how long that took, and what fails. The metrics are
    ``glance_geo_worker_last_run_age_seconds`` and ``glance_geo_worker_failing``.
fixes:
  - |
    What fails in the agent is said as what it is where glance-api asked for it, not
    as "no agent runs at this site". Commands that need the agent stopped find one
    that has no time to answer.
other:
  - |
    Modules have moved. What ``glance-api.conf``, entry points and commands name stays
    as it is; after an upgrade from a source checkout run ``pip install -e .`` again,
    since its entry points name modules.
