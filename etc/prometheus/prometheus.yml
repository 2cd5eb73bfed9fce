# SPDX-License-Identifier: Apache-2.0
# What to add to a Prometheus's configuration. The alerts and the dashboard
# expect this job name.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: glance-geo
    scrape_interval: 30s
    static_configs:
      # The metrics_listen of every node. Add no label "site": agents do.
      - targets: ['127.0.0.1:9495']
