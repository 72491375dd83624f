# Prometheus alert rules. Each cluster is one job, with a name that starts with `imprint`.

groups:
  - name: imprint-node
    rules:
      - alert: ImprintClusterDown
        expr: max by (job) (up{job=~"imprint.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintNodeDown
        expr: up{job=~"imprint.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintNodeNotReady
        expr: imprint_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintNodeRestarting
        expr: changes(process_start_time_seconds{job=~"imprint.*"}[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted at least three times in 30 minutes."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintPeerUnreachable
        expr: imprint_peers_alive < on (job) group_left () (count by (job) (imprint_peers_alive) - 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a node that is running."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintNodeSick
        expr: max by (job, node, cause) (imprint_node_sick) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is not fit to lead: {{ $labels.cause }}."
          runbook_url: docs/monitoring.md#node-alerts

      - alert: ImprintFileDescriptorsLow
        expr: imprint_process_open_files / imprint_process_max_open_files > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its open-file limit."
          runbook_url: docs/monitoring.md#node-alerts

  - name: imprint-replication
    rules:
      - alert: ImprintControllerLeaderless
        expr: max by (job) (imprint_controller_leader * imprint_ready) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The controller of {{ $labels.job }} has no leader."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintPartitionsLeaderless
        expr: max by (job) (imprint_partitions_leaderless) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Leaderless partitions in {{ $labels.job }}: {{ $value }}."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintPartitionsUnderReplicated
        expr: sum by (job) (imprint_partitions_under_replicated) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Under-replicated partitions in {{ $labels.job }}: {{ $value }}."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintFrequentElections
        expr: max by (job) (increase(imprint_elections_total[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had elections for 30 minutes."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintHistoryStuck
        expr: imprint_history_stuck_replicas > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't obtain a history file of a compacted partition."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintReplicaDamaged
        expr: imprint_damaged_ranges + imprint_replicas_down > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged or stopped replica that is not repaired."
          runbook_url: docs/monitoring.md#replication-alerts

      - alert: ImprintQuarantineHasMessages
        expr: max by (job, instance) (imprint_findings{code=~"quarantine-lost|quarantine-kept"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The quarantine of {{ $labels.instance }} may have the last copy of messages."
          runbook_url: docs/monitoring.md#replication-alerts

  - name: imprint-disk
    rules:
      - alert: ImprintDiskFillingUp
        expr: |
          predict_linear(imprint_disk_free_bytes[1h], 4 * 3600) < imprint_disk_soft_floor_bytes
          and imprint_disk_free_bytes / imprint_disk_total_bytes < 0.4
          and imprint_disk_state == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will reach its soft floor within four hours."
          runbook_url: docs/monitoring.md#disk-alerts

      - alert: ImprintDiskLow
        expr: imprint_disk_state == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is below its soft floor."
          runbook_url: docs/monitoring.md#disk-alerts

      - alert: ImprintDiskFull
        expr: imprint_disk_state == 2
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is below its hard floor."
          runbook_url: docs/monitoring.md#disk-alerts

      - alert: ImprintDiskSlow
        expr: histogram_quantile(0.99, rate(imprint_sync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 1% of the syncs on {{ $labels.instance }} take longer than 0.5 s."
          runbook_url: docs/monitoring.md#disk-alerts

  - name: imprint-client
    rules:
      - alert: ImprintRequestsFailing
        expr: sum by (job, reason) (rate(imprint_errors_total{reason=~"INTERNAL|STORED_DATA_CORRUPT|OUTCOME_UNKNOWN|DISK_LOW"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests to {{ $labels.job }} keep failing with {{ $labels.reason }}."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintOverloaded
        expr: |
          rate(imprint_refused_total{reason=~"calls|connections|streams"}[5m]) > 0
          or rate(imprint_errors_total{reason="OVERLOADED_BYTES"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing clients at a limit ({{ $labels.reason }})."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintCapacityLow
        expr: max by (job, cap) (imprint_capacity_used / imprint_capacity_limit) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its limit on {{ $labels.cap }}."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintConsumerGroupLagging
        expr: >-
          max by (job, group) (
          imprint_group_lag_seconds unless on (job, group) (
          min by (job, group) (imprint_group_idle_seconds) >= 300
          unless count_over_time((min by (job, group) (imprint_group_idle_seconds) < 300)[1d:5m]) >= 3)) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is over ten minutes behind."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintQueueStalled
        expr: >-
          max by (job, group, topic, partition) (imprint_queue_backlog_messages) > 0
          and sum by (job, group, topic, partition) (rate(imprint_queue_finished_total[5m])) == 0
          unless max by (job, group, topic, partition) (imprint_queue_due_messages) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.group }} makes no progress in {{ $labels.topic }}/{{ $labels.partition }}."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintQueueKeepsMessages
        expr: max by (job, group, topic) (imprint_queue_kept_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.group }} keeps messages of {{ $labels.topic }} that have failed too often."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintQueueDropsMessages
        expr: max by (job, group, topic) (increase(imprint_queue_dropped_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.group }} has dropped messages of {{ $labels.topic }} that had failed too often."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintQueueTrimmed
        expr: max by (job, group, topic) (increase(imprint_queue_trimmed_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.group }} has lost unfinished messages of {{ $labels.topic }} to retention or a trim."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintTransactionStuck
        expr: imprint_transaction_oldest_open_seconds > 3600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A transaction on {{ $labels.instance }} has outlived the longest timeout."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintTenantNearlyFull
        expr: max by (job, tenant) (imprint_tenant_bytes / imprint_tenant_max_bytes) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its max_bytes."
          runbook_url: docs/monitoring.md#client-alerts

      - alert: ImprintTenantFull
        expr: max by (job, tenant) (imprint_tenant_full) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Tenant {{ $labels.tenant }} is full, and takes no writes."
          runbook_url: docs/monitoring.md#client-alerts

  - name: imprint-clock
    rules:
      - alert: ImprintClockSkew
        expr: max by (job, node) (abs(imprint_clock_offset_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.node }} is over 5 s from cluster time."
          runbook_url: docs/monitoring.md#clock-alerts

      - alert: ImprintExpiryPaused
        expr: imprint_clock_agreed == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Nothing expires on {{ $labels.instance }}, because no majority of clocks agrees."
          runbook_url: docs/monitoring.md#clock-alerts

  - name: imprint-compaction
    rules:
      - alert: ImprintCompactionBehind
        expr: imprint_compaction_delay_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: "Compaction of {{ $labels.topic }} partition {{ $labels.partition }} has been due for over an hour."
          runbook_url: docs/monitoring.md#compaction-alerts

      - alert: ImprintCompactionFailing
        expr: imprint_compaction_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Compaction of {{ $labels.topic }} partition {{ $labels.partition }} keeps failing."
          runbook_url: docs/monitoring.md#compaction-alerts

      - alert: ImprintErasureStuck
        expr: max by (job) (imprint_findings{code="erasure-stuck"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An erasure in {{ $labels.job }} cannot finish."
          runbook_url: docs/monitoring.md#compaction-alerts

  - name: imprint-tiering
    rules:
      - alert: ImprintUploadStalled
        expr: imprint_tier_upload_delay_seconds > 1800
        labels: {severity: warning}
        annotations:
          summary: "Nothing of {{ $labels.topic }} partition {{ $labels.partition }} has been uploaded for over 30 minutes."
          runbook_url: docs/monitoring.md#tiering-alerts

      - alert: ImprintObjectLost
        expr: imprint_tier_bad_objects > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} finds an object of a tiered partition missing or altered."
          runbook_url: docs/monitoring.md#tiering-alerts

      - alert: ImprintTieringFailing
        expr: imprint_tier_failing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing to {{ $labels.work }} in tiered storage."
          runbook_url: docs/monitoring.md#tiering-alerts

      - alert: ImprintTieringPaused
        expr: imprint_tier_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uploads and deletes nothing, since another cluster may use its objects."
          runbook_url: docs/monitoring.md#tiering-alerts

  - name: imprint-mirror
    rules:
      - alert: ImprintMirrorBehind
        expr: max by (job, link, topic) (imprint_mirror_lag_seconds) > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.topic }} is more than five minutes behind its source."
          runbook_url: docs/monitoring.md#mirror-alerts

      - alert: ImprintMirrorStopped
        expr: max by (job, link) (imprint_mirror_topics{state=~"halted|sealing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A mirror of link {{ $labels.link }} is halted or sealing."
          runbook_url: docs/monitoring.md#mirror-alerts

      - alert: ImprintMirrorSuspect
        expr: max by (job, link) (imprint_mirror_suspect_topics) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A mirror of link {{ $labels.link }} may differ from its source."
          runbook_url: docs/monitoring.md#mirror-alerts

      - alert: ImprintMirrorOffsetsStale
        expr: max by (job, link) (imprint_mirror_checkpoint_age_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} has copied no group offsets for 15 minutes."
          runbook_url: docs/monitoring.md#mirror-alerts

  - name: imprint-certificate
    rules:
      - alert: ImprintCertificateExpiring
        expr: imprint_tls_expiry_timestamp_seconds{certificate!~".*crl"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/monitoring.md#certificate-alerts

      - alert: ImprintRevocationListOverdue
        expr: imprint_tls_expiry_timestamp_seconds{certificate=~".*crl"} < time()
        labels: {severity: warning}
        annotations:
          summary: "A revocation list of {{ $labels.instance }} is past its next update."
          runbook_url: docs/monitoring.md#certificate-alerts

      - alert: ImprintProviderKeysUnavailable
        expr: imprint_oidc_fetch_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't fetch the OpenID Connect provider's keys."
          runbook_url: docs/monitoring.md#certificate-alerts

      - alert: ImprintCertificateReloadFailed
        expr: imprint_tls_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The TLS files of {{ $labels.instance }} are unusable, so it would not start again."
          runbook_url: docs/monitoring.md#certificate-alerts
