---
features:
  - |
    ``status_listen`` has the agent serve a live, read-only status page: sites
    and links, images by site, transfers, conflicts, workers and alarms.
  - |
    ``/healthz``, at ``metrics_listen`` and ``status_listen``, says whether a
    node is ready, degraded or failing, and why.
  - |
    New metrics tell of health, release, conflicts, damage, clocks, late and
    failing pulls, the process, and CockroachDB's retries and lost answers.
    ``etc/prometheus`` has alert rules, each with a runbook, and ``etc/grafana``
    a dashboard.
upgrade:
  - |
    ``glance-geo-agent.service`` now has ``Type=notify`` and a watchdog, which
    restarts an agent that hangs. Do not use it with an older agent.
  - |
    Metrics of peers leave out retired sites, and those of IPFS are left out
    where it is not used.
fixes:
  - |
    In a large cloud ``glance-geo check`` no longer warns of sites that this
    one has no reason to contact.
