# SPDX-License-Identifier: Apache-2.0
# Add these settings to your Prometheus configuration. The alerts and the
# dashboard expect this job name.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: glance-geo
    scrape_interval: 30s
    static_configs:
      # List the metrics_listen address of every node. Do not add a "site"
      # label, because the agents set it.
      - targets: ['127.0.0.1:9495']
