# SPDX-License-Identifier: Apache-2.0
"""The agent's metrics, health check, status page and event log.

- ``monitor``: assembles the components
- ``probe``: collects and caches the agent's status
- ``healthz``: the health check for load balancers
- ``systemd``: readiness and watchdog notifications
- ``metrics``: the Prometheus endpoint
- ``catalogue``: an in-memory index of images, transfers and conflicts
- ``events``: recent changes to images, replicas and links
- ``page``: the status page's WSGI application, whose files are in static/
- ``board``: keeps the page's sections up to date; ``overview`` and ``rows``
  build their content
"""
