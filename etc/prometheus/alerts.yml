# SPDX-License-Identifier: Apache-2.0
# Alerts for glance_geo. Each has a runbook in doc/source/runbooks.rst.
# critical: page somebody; warning: within a working day; info: a ticket.
groups:
  - name: glance-geo
    rules:
      - alert: GlanceGeoAgentDown
        expr: up{job="glance-geo"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The agent at {{ $labels.instance }} can not be scraped'
          runbook: runbooks.html#glancegeoagentdown

      - alert: GlanceGeoNodeFailing
        expr: glance_geo_health{state="failing"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.instance }} of site {{ $labels.site }} can not do its local work'
          runbook: runbooks.html#glancegeonodefailing

      - alert: GlanceGeoNodeDegraded
        expr: glance_geo_health{state="degraded"} == 1
        for: 120m
        labels: {severity: info}
        annotations:
          summary: 'Node {{ $labels.instance }} of site {{ $labels.site }} has needed attention for two hours'
          runbook: runbooks.html#glancegeonodedegraded

      - alert: GlanceGeoSiteCutOff
        expr: |
          max by (site) (glance_geo_peer_reachable and glance_geo_peer_partner == 1) == 0
          and count by (site) (count by (site, peer) (glance_geo_peer_partner == 1)) > 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'Site {{ $labels.site }} reaches none of its partners'
          runbook: runbooks.html#glancegeositecutoff

      - alert: GlanceGeoSiteUnreachable
        expr: |
          count by (peer) (max by (site, peer) (glance_geo_peer_reachable and glance_geo_peer_partner == 1) == 0)
          or (
            # A site that is away may be nobody's partner any more.
            count by (peer) (max by (site, peer) (glance_geo_peer_reachable) == 0)
            unless on (peer) (glance_geo_peer_reachable and glance_geo_peer_partner == 1) == 1
            unless on (peer) glance_geo_peer_last_sync_seconds_ago < 900
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Site {{ $labels.peer }} does not answer {{ $value }} other sites'
          runbook: runbooks.html#glancegeositeunreachable

      - alert: GlanceGeoClockSkew
        expr: abs(quantile by (peer) (0.5, glance_geo_peer_clock_ahead_seconds and glance_geo_peer_partner == 1)) > 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of site {{ $labels.peer }} is off by {{ $value | humanizeDuration }}'
          runbook: runbooks.html#glancegeoclockskew

      - alert: GlanceGeoCertificateExpiring
        expr: glance_geo_certificate_days_left <= 30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of {{ $labels.instance }} of site {{ $labels.site }} has {{ $value }} days left'
          runbook: runbooks.html#glancegeocertificateexpiring

      - alert: GlanceGeoCertificateAlmostExpired
        expr: glance_geo_certificate_days_left <= 3
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'The certificate of {{ $labels.instance }} of site {{ $labels.site }} has {{ $value }} days left'
          runbook: runbooks.html#glancegeocertificatealmostexpired

      - alert: GlanceGeoImagesUnavailable
        expr: max by (site) (glance_geo_missing_copies_without_any) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} images of site {{ $labels.site }} have no good copy in reach'
          runbook: runbooks.html#glancegeoimagesunavailable

      - alert: GlanceGeoCopiesMissing
        expr: max by (site) (glance_geo_missing_copies_for_long) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} images of site {{ $labels.site }} have lacked copies for an hour'
          runbook: runbooks.html#glancegeocopiesmissing

      - alert: GlanceGeoPullsFailing
        expr: glance_geo_pulls_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} images can not be fetched to {{ $labels.instance }} of site {{ $labels.site }}'
          runbook: runbooks.html#glancegeopullsfailing

      - alert: GlanceGeoStagingLate
        expr: glance_geo_pulls_late > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} staged images will reach {{ $labels.instance }} of site {{ $labels.site }} too late'
          runbook: runbooks.html#glancegeostaginglate

      - alert: GlanceGeoImagesDoNotFit
        expr: glance_geo_pulls{state="does not fit"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} images do not fit at {{ $labels.instance }} of site {{ $labels.site }}'
          runbook: runbooks.html#glancegeoimagesdonotfit

      - alert: GlanceGeoStoreFull
        expr: |
          (glance_geo_store_free_bytes + (glance_geo_store_evictable_bytes or 0 * glance_geo_store_free_bytes))
          / (glance_geo_store_free_bytes + glance_geo_store_used_bytes) < 0.05
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The chunk store of {{ $labels.instance }} of site {{ $labels.site }} has {{ $value | humanizePercentage }} left'
          runbook: runbooks.html#glancegeostorefull

      - alert: GlanceGeoMetadataDiskLow
        expr: glance_geo_metadata_free_bytes < 512 * 1024 * 1024
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The metadata disk of {{ $labels.instance }} of site {{ $labels.site }} has {{ $value | humanize1024 }}B left'
          runbook: runbooks.html#glancegeometadatadisklow

      - alert: GlanceGeoImagesDamaged
        expr: glance_geo_store_damaged_images > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} images have damaged bits at {{ $labels.instance }} of site {{ $labels.site }}'
          runbook: runbooks.html#glancegeoimagesdamaged

      - alert: GlanceGeoScrubFoundDamage
        expr: glance_geo_scrub_damaged_chunks > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Scrubbing found {{ $value }} damaged chunks at {{ $labels.instance }} of site {{ $labels.site }}'
          runbook: runbooks.html#glancegeoscrubfounddamage

      - alert: GlanceGeoRecordsUnreadable
        expr: max by (site) (glance_geo_records_unreadable) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} records can not be read at site {{ $labels.site }}'
          runbook: runbooks.html#glancegeorecordsunreadable

      - alert: GlanceGeoRecordsSetAside
        expr: max by (site) (glance_geo_records_set_aside) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} records wait for review at site {{ $labels.site }}'
          runbook: runbooks.html#glancegeorecordssetaside

      - alert: GlanceGeoAuditRepairs
        expr: sum by (site) (increase(glance_geo_peer_audit_healed_total[6h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Audits had to repair records at site {{ $labels.site }}'
          runbook: runbooks.html#glancegeoauditrepairs

      - alert: GlanceGeoConflicts
        expr: max(glance_geo_conflicts) > 0
        for: 60m
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} images or namespaces have unresolved conflicts'
          runbook: runbooks.html#glancegeoconflicts

      - alert: GlanceGeoWorkerFailing
        expr: glance_geo_worker_failing{worker!~"sync-.*"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Worker {{ $labels.worker }} fails at {{ $labels.instance }} of site {{ $labels.site }}'
          runbook: runbooks.html#glancegeoworkerfailing

      - alert: GlanceGeoIPFSUnreachable
        expr: glance_geo_ipfs_reachable == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'The IPFS node of {{ $labels.instance }} of site {{ $labels.site }} does not answer'
          runbook: runbooks.html#glancegeoipfsunreachable

      - alert: GlanceGeoSQLFailures
        expr: sum by (site) (rate(glance_geo_sql_failures_total[5m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Calls to the database keep failing at site {{ $labels.site }}'
          runbook: runbooks.html#glancegeosqlfailures

      - alert: GlanceGeoSQLRetries
        expr: sum by (site) (rate(glance_geo_sql_retries_total[5m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Site {{ $labels.site }} repeats {{ $value | humanize }} transactions a second'
          runbook: runbooks.html#glancegeosqlretries

      - alert: GlanceGeoSQLCommitUnknown
        expr: sum by (site) (increase(glance_geo_sql_lost_answers_total{outcome="unknown"}[1h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The outcome of a commit at site {{ $labels.site }} is unknown'
          runbook: runbooks.html#glancegeosqlcommitunknown
