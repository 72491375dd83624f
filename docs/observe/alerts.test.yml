# promtool test rules alerts.test.yml
#
# Samples are a minute apart. Each rule is quiet, fires, and is quiet again; a case without `exp_alerts` expects none.

rule_files: [alerts.yml]

tests:
  - name: one live node, or another program, is no cluster outage
    interval: 1m
    input_series:
      - {series: 'up{job="imprint", instance="a"}', values: 0x9}
      - {series: 'up{job="imprint", instance="b"}', values: 1x2 0x1 1}
      - {series: 'up{job="other", instance="c"}', values: 0x9}
    alert_rule_test:
      - {alertname: ImprintClusterDown, eval_time: 3m}
      - alertname: ImprintClusterDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint}
            exp_annotations:
              summary: "No node of imprint can be scraped."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintClusterDown, eval_time: 5m}

  - name: a node is down for longer than a restart
    interval: 1m
    input_series:
      - {series: 'up{job="imprint", instance="a"}', values: 0x2 1}
      - {series: 'up{job="imprint", instance="b"}', values: 1x3}
      - {series: 'up{job="other", instance="c"}', values: 0x3}
    alert_rule_test:
      - {alertname: ImprintNodeDown, eval_time: 1m}
      - alertname: ImprintNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a cannot be scraped."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintNodeDown, eval_time: 3m}

  - name: a node stays unready
    interval: 1m
    input_series:
      - {series: 'imprint_ready{job="imprint", instance="a"}', values: 0x5 1}
      - {series: 'imprint_ready{job="imprint", instance="b"}', values: 1x6}
    alert_rule_test:
      - {alertname: ImprintNodeNotReady, eval_time: 4m}
      - alertname: ImprintNodeNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a runs but is not ready."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintNodeNotReady, eval_time: 6m}

  - name: an upgrade and its rollback are no crash loop
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="imprint", instance="a"}', values: 1 2 3 4x40}
      - {series: 'process_start_time_seconds{job="imprint", instance="b"}', values: 1 2 3x40}
    alert_rule_test:
      - {alertname: ImprintNodeRestarting, eval_time: 2m}
      - alertname: ImprintNodeRestarting
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a restarted at least three times in 30 minutes."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintNodeRestarting, eval_time: 35m}

  - name: a stopped peer is no network partition
    interval: 1m
    input_series:
      - {series: 'imprint_peers_alive{job="imprint", instance="a"}', values: 1x9}
      - {series: 'imprint_peers_alive{job="imprint", instance="b"}', values: 2x2 1x6}
      - {series: 'imprint_peers_alive{job="imprint", instance="c"}', values: 2x2 stale}
    alert_rule_test:
      - {alertname: ImprintPeerUnreachable, eval_time: 1m}
      - alertname: ImprintPeerUnreachable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a cannot reach a node that is running."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintPeerUnreachable, eval_time: 6m}

  - name: one alert names a sick node, however many see it
    interval: 1m
    input_series:
      - {series: 'imprint_node_sick{job="imprint", instance="a", node="3", cause="cannot_dial"}', values: 0 1x2 0}
      - {series: 'imprint_node_sick{job="imprint", instance="b", node="3", cause="cannot_dial"}', values: 0 1x2 0}
      - {series: 'imprint_node_sick{job="imprint", instance="b", node="1", cause="slow_disk"}', values: 0 1 0x2}
    alert_rule_test:
      - {alertname: ImprintNodeSick, eval_time: 1m}
      - alertname: ImprintNodeSick
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, node: "3", cause: cannot_dial}
            exp_annotations:
              summary: "Node 3 is not fit to lead: cannot_dial."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintNodeSick, eval_time: 4m}

  - name: descriptors run low
    interval: 1m
    input_series:
      - {series: 'imprint_process_open_files{job="imprint", instance="a"}', values: 950x5 850}
      - {series: 'imprint_process_open_files{job="imprint", instance="b"}', values: 850x6}
      - {series: 'imprint_process_max_open_files{job="imprint", instance="a"}', values: 1000x6}
      - {series: 'imprint_process_max_open_files{job="imprint", instance="b"}', values: 1000x6}
    alert_rule_test:
      - {alertname: ImprintFileDescriptorsLow, eval_time: 4m}
      - alertname: ImprintFileDescriptorsLow
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a uses over 90% of its open-file limit."
              runbook_url: docs/monitoring.md#node-alerts
      - {alertname: ImprintFileDescriptorsLow, eval_time: 6m}

  - name: a leader without a majority, or of another cluster, does not count
    interval: 1m
    input_series:
      - {series: 'imprint_controller_leader{job="imprint", instance="a"}', values: 1x2}
      - {series: 'imprint_ready{job="imprint", instance="a"}', values: 0x1 1}
      - {series: 'imprint_controller_leader{job="imprint", instance="b"}', values: 0x2}
      - {series: 'imprint_ready{job="imprint", instance="b"}', values: 1x2}
      - {series: 'imprint_ready{job="imprint-2", instance="c"}', values: 1x2}
      - {series: 'imprint_controller_leader{job="imprint-2", instance="c"}', values: 1x2}
    alert_rule_test:
      - {alertname: ImprintControllerLeaderless, eval_time: 0m}
      - alertname: ImprintControllerLeaderless
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint}
            exp_annotations:
              summary: "The controller of imprint has no leader."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintControllerLeaderless, eval_time: 2m}

  - name: nodes report the same leaderless partitions
    interval: 1m
    input_series:
      - {series: 'imprint_partitions_leaderless{job="imprint", instance="a"}', values: 4x1 0}
      - {series: 'imprint_partitions_leaderless{job="imprint", instance="b"}', values: 4x1 0}
    alert_rule_test:
      - {alertname: ImprintPartitionsLeaderless, eval_time: 0m}
      - alertname: ImprintPartitionsLeaderless
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint}
            exp_annotations:
              summary: "Leaderless partitions in imprint: 4."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintPartitionsLeaderless, eval_time: 2m}

  - name: each leader reports its own under-replicated partitions
    interval: 1m
    input_series:
      - {series: 'imprint_partitions_under_replicated{job="imprint", instance="a"}', values: 2x5 0}
      - {series: 'imprint_partitions_under_replicated{job="imprint", instance="b"}', values: 2x5 0}
    alert_rule_test:
      - {alertname: ImprintPartitionsUnderReplicated, eval_time: 4m}
      - alertname: ImprintPartitionsUnderReplicated
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint}
            exp_annotations:
              summary: "Under-replicated partitions in imprint: 4."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintPartitionsUnderReplicated, eval_time: 6m}

  - name: a burst of elections is normal, a steady rate is not
    interval: 1m
    input_series:
      - {series: 'imprint_elections_total{job="imprint", instance="a"}', values: 0+1x31 31x9}
      - {series: 'imprint_elections_total{job="imprint-2", instance="b"}', values: 0 1000x40}
    alert_rule_test:
      - {alertname: ImprintFrequentElections, eval_time: 30m}
      - alertname: ImprintFrequentElections
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint}
            exp_annotations:
              summary: "imprint has had elections for 30 minutes."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintFrequentElections, eval_time: 40m}

  - name: a replica can't obtain a history file
    interval: 1m
    input_series:
      - {series: 'imprint_history_stuck_replicas{job="imprint", instance="a"}', values: 1x10 0}
    alert_rule_test:
      - {alertname: ImprintHistoryStuck, eval_time: 9m}
      - alertname: ImprintHistoryStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint, instance: a}
            exp_annotations:
              summary: "a can't obtain a history file of a compacted partition."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintHistoryStuck, eval_time: 11m}

  - name: a damaged replica stops and is not repaired
    interval: 1m
    input_series:
      - {series: 'imprint_damaged_ranges{job="imprint", instance="a"}', values: 1x4 0x6}
      - {series: 'imprint_replicas_down{job="imprint", instance="a"}', values: 0x4 1x5 0}
    alert_rule_test:
      - {alertname: ImprintReplicaDamaged, eval_time: 9m}
      - alertname: ImprintReplicaDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint, instance: a}
            exp_annotations:
              summary: "a has a damaged or stopped replica that is not repaired."
              runbook_url: docs/monitoring.md#replication-alerts
      - {alertname: ImprintReplicaDamaged, eval_time: 11m}

  - name: of a filling, a steady and a mostly empty disk, only the first alerts
    interval: 1m
    input_series:
      - {series: 'imprint_disk_free_bytes{job="imprint", instance="a"}', values: 300-10x30}
      - {series: 'imprint_disk_total_bytes{job="imprint", instance="a"}', values: 1000x30}
      - {series: 'imprint_disk_soft_floor_bytes{job="imprint", instance="a"}', values: 50x30}
      - {series: 'imprint_disk_state{job="imprint", instance="a"}', values: 0x25 1x4}
      - {series: 'imprint_disk_free_bytes{job="imprint", instance="b"}', values: 100x30}
      - {series: 'imprint_disk_total_bytes{job="imprint", instance="b"}', values: 1000x30}
      - {series: 'imprint_disk_soft_floor_bytes{job="imprint", instance="b"}', values: 50x30}
      - {series: 'imprint_disk_state{job="imprint", instance="b"}', values: 0x30}
      - {series: 'imprint_disk_free_bytes{job="imprint", instance="c"}', values: 900-10x30}
      - {series: 'imprint_disk_total_bytes{job="imprint", instance="c"}', values: 1000x30}
      - {series: 'imprint_disk_soft_floor_bytes{job="imprint", instance="c"}', values: 50x30}
      - {series: 'imprint_disk_state{job="imprint", instance="c"}', values: 0x30}
    alert_rule_test:
      - {alertname: ImprintDiskFillingUp, eval_time: 15m}
      - alertname: ImprintDiskFillingUp
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "The disk of a will reach its soft floor within four hours."
              runbook_url: docs/monitoring.md#disk-alerts
      - {alertname: ImprintDiskFillingUp, eval_time: 26m}

  - name: a low disk becomes a full one
    interval: 1m
    input_series:
      - {series: 'imprint_disk_state{job="imprint", instance="a"}', values: 1x1 2}
      - {series: 'imprint_disk_state{job="imprint", instance="b"}', values: 0x2}
    alert_rule_test:
      - {alertname: ImprintDiskLow, eval_time: 0m}
      - alertname: ImprintDiskLow
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "The disk of a is below its soft floor."
              runbook_url: docs/monitoring.md#disk-alerts
      - {alertname: ImprintDiskLow, eval_time: 2m}

  - name: a full disk alerts at once
    interval: 1m
    input_series:
      - {series: 'imprint_disk_state{job="imprint", instance="a"}', values: 1 2 0}
    alert_rule_test:
      - {alertname: ImprintDiskFull, eval_time: 0m}
      - alertname: ImprintDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint, instance: a}
            exp_annotations:
              summary: "The disk of a is below its hard floor."
              runbook_url: docs/monitoring.md#disk-alerts
      - {alertname: ImprintDiskFull, eval_time: 2m}

  - name: rare slow syncs and an idle disk are fine
    interval: 1m
    input_series:
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="a", le="0.4096"}', values: 0+90x11 990x9}
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="a", le="0.8192"}', values: 0+100x11 1100x9}
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="a", le="+Inf"}', values: 0+100x11 1100x9}
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="b", le="0.4096"}', values: 0+999x20}
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="b", le="0.8192"}', values: 0+1000x20}
      - {series: 'imprint_sync_seconds_bucket{job="imprint", instance="b", le="+Inf"}', values: 0+1000x20}
    alert_rule_test:
      - {alertname: ImprintDiskSlow, eval_time: 10m}
      - alertname: ImprintDiskSlow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "Over 1% of the syncs on a take longer than 0.5 s."
              runbook_url: docs/monitoring.md#disk-alerts
      - {alertname: ImprintDiskSlow, eval_time: 20m}

  - name: a client's mistakes and one failover do not alert
    interval: 1m
    input_series:
      - {series: 'imprint_errors_total{job="imprint", instance="a", reason="INTERNAL"}', values: 0+1x11 11x9}
      - {series: 'imprint_errors_total{job="imprint", instance="a", reason="TOPIC_NOT_FOUND"}', values: 0+9x20}
      - {series: 'imprint_errors_total{job="imprint", instance="a", reason="OUTCOME_UNKNOWN"}', values: 0 50x20}
    alert_rule_test:
      - {alertname: ImprintRequestsFailing, eval_time: 10m}
      - alertname: ImprintRequestsFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, reason: INTERNAL}
            exp_annotations:
              summary: "Requests to imprint keep failing with INTERNAL."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintRequestsFailing, eval_time: 20m}

  - name: a node's limits alert, a user's quota does not
    interval: 1m
    input_series:
      - {series: 'imprint_refused_total{job="imprint", instance="a", reason="connections"}', values: 0+1x11 11x9}
      - {series: 'imprint_errors_total{job="imprint", instance="a", reason="OVERLOADED_BYTES"}', values: 0+1x11 11x9}
      - {series: 'imprint_refused_total{job="imprint", instance="a", reason="quota"}', values: 0+9x20}
    alert_rule_test:
      - {alertname: ImprintOverloaded, eval_time: 10m}
      - alertname: ImprintOverloaded
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, reason: connections}
            exp_annotations:
              summary: "a keeps refusing clients at a limit (connections)."
              runbook_url: docs/monitoring.md#client-alerts
          - exp_labels: {severity: warning, job: imprint, instance: a, reason: OVERLOADED_BYTES}
            exp_annotations:
              summary: "a keeps refusing clients at a limit (OVERLOADED_BYTES)."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintOverloaded, eval_time: 20m}

  - name: lag lasts through a change of coordinator and a crash, and a group that ran once pages nobody
    interval: 1m
    input_series:
      - {series: 'imprint_group_lag_seconds{job="imprint", instance="a", group="g", topic="t", partition="0"}', values: 0x19 700x4 stale}
      - {series: 'imprint_group_lag_seconds{job="imprint", instance="b", group="g", topic="t", partition="0"}', values: _x25 700x5 0}
      - {series: 'imprint_group_idle_seconds{job="imprint", instance="a", group="g"}', values: 0x10 60+60x13 stale}
      - {series: 'imprint_group_lag_seconds{job="imprint", instance="a", group="h", topic="t", partition="0"}', values: 500x31}
      - {series: 'imprint_group_idle_seconds{job="imprint", instance="a", group="h"}', values: 0x31}
      - {series: 'imprint_group_lag_seconds{job="imprint", instance="a", group="once", topic="t", partition="0"}', values: 0+60x31}
      - {series: 'imprint_group_idle_seconds{job="imprint", instance="a", group="once"}', values: 0+60x31}
    alert_rule_test:
      - {alertname: ImprintConsumerGroupLagging, eval_time: 29m}
      - alertname: ImprintConsumerGroupLagging
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, group: g}
            exp_annotations:
              summary: "Group g is over ten minutes behind."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintConsumerGroupLagging, eval_time: 31m}

  - name: a tenant fills up
    interval: 1m
    input_series:
      - {series: 'imprint_tenant_bytes{job="imprint", instance="a", tenant="t."}', values: 79 80x9}
      - {series: 'imprint_tenant_max_bytes{job="imprint", instance="a", tenant="t."}', values: 100x10}
      - {series: 'imprint_tenant_full{job="imprint", instance="a", tenant="t."}', values: 0x7 1x2}
    alert_rule_test:
      - {alertname: ImprintTenantNearlyFull, eval_time: 5m}
      - alertname: ImprintTenantNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, tenant: t.}
            exp_annotations:
              summary: "Tenant t. uses 80% of its max_bytes."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintTenantFull, eval_time: 8m}
      - alertname: ImprintTenantFull
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, tenant: t.}
            exp_annotations:
              summary: "Tenant t. is full, and takes no writes."
              runbook_url: docs/monitoring.md#client-alerts

  - name: an erasure and a quarantine wait for an operator
    interval: 1m
    input_series:
      - {series: 'imprint_findings{job="imprint", instance="a", code="erasure-stuck"}', values: 1x10}
      - {series: 'imprint_findings{job="imprint", instance="b", code="quarantine-kept"}', values: 1x10}
      - {series: 'imprint_findings{job="imprint", instance="c", code="cpu-starved"}', values: 1x10}
    alert_rule_test:
      - {alertname: ImprintErasureStuck, eval_time: 9m}
      - alertname: ImprintErasureStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint}
            exp_annotations:
              summary: "An erasure in imprint cannot finish."
              runbook_url: docs/monitoring.md#compaction-alerts
      - {alertname: ImprintQuarantineHasMessages, eval_time: 4m}
      - alertname: ImprintQuarantineHasMessages
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: b}
            exp_annotations:
              summary: "The quarantine of b may have the last copy of messages."
              runbook_url: docs/monitoring.md#replication-alerts

  - name: a queue stalls, unlike a busy, a delayed and an idle one
    interval: 1m
    input_series:
      - {series: 'imprint_queue_backlog_messages{job="imprint", instance="a", group="stalled", topic="t", partition="0"}', values: 5x20}
      - {series: 'imprint_queue_finished_total{job="imprint", instance="a", group="stalled", topic="t", partition="0", outcome="accepted"}', values: 7x15 8x4}
      - {series: 'imprint_queue_backlog_messages{job="imprint", instance="a", group="busy", topic="t", partition="0"}', values: 5x20}
      - {series: 'imprint_queue_finished_total{job="imprint", instance="a", group="busy", topic="t", partition="0", outcome="accepted"}', values: 0+1x20}
      - {series: 'imprint_queue_due_messages{job="imprint", instance="a", group="stalled", topic="t", partition="0"}', values: 5x20}
      - {series: 'imprint_queue_backlog_messages{job="imprint", instance="a", group="delayed", topic="t", partition="0"}', values: 5x20}
      - {series: 'imprint_queue_due_messages{job="imprint", instance="a", group="delayed", topic="t", partition="0"}', values: 0x20}
      - {series: 'imprint_queue_finished_total{job="imprint", instance="a", group="delayed", topic="t", partition="0", outcome="accepted"}', values: 7x20}
      - {series: 'imprint_queue_backlog_messages{job="imprint", instance="a", group="idle", topic="t", partition="0"}', values: 0x20}
      - {series: 'imprint_queue_finished_total{job="imprint", instance="a", group="idle", topic="t", partition="0", outcome="accepted"}', values: 7x20}
    alert_rule_test:
      - {alertname: ImprintQueueStalled, eval_time: 9m}
      - alertname: ImprintQueueStalled
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, group: stalled, topic: t, partition: "0"}
            exp_annotations:
              summary: "Queue stalled makes no progress in t/0."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintQueueStalled, eval_time: 17m}

  - name: retention overtakes a queue
    interval: 1m
    input_series:
      - {series: 'imprint_queue_trimmed_total{job="imprint", instance="a", group="q", topic="t", partition="0"}', values: 0x5 4x20}
    alert_rule_test:
      - {alertname: ImprintQueueTrimmed, eval_time: 5m}
      - alertname: ImprintQueueTrimmed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, group: q, topic: t}
            exp_annotations:
              summary: "Queue q has lost unfinished messages of t to retention or a trim."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintQueueTrimmed, eval_time: 25m}

  - name: a queue keeps a message until it is retried
    interval: 1m
    input_series:
      - {series: 'imprint_queue_kept_messages{job="imprint", instance="a", group="q", topic="t", partition="0"}', values: 0x2 1x10 0x10}
    alert_rule_test:
      - {alertname: ImprintQueueKeepsMessages, eval_time: 5m}
      - alertname: ImprintQueueKeepsMessages
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, group: q, topic: t}
            exp_annotations:
              summary: "Queue q keeps messages of t that have failed too often."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintQueueKeepsMessages, eval_time: 20m}

  - name: a queue drops a message
    interval: 1m
    input_series:
      - {series: 'imprint_queue_dropped_total{job="imprint", instance="a", group="q", topic="t", partition="0"}', values: 3x5 4x20}
    alert_rule_test:
      - {alertname: ImprintQueueDropsMessages, eval_time: 5m}
      - alertname: ImprintQueueDropsMessages
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, group: q, topic: t}
            exp_annotations:
              summary: "Queue q has dropped messages of t that had failed too often."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintQueueDropsMessages, eval_time: 25m}

  - name: a limit is nearly reached, and alerts once for all replicas
    interval: 1m
    input_series:
      - {series: 'imprint_capacity_used{job="imprint", instance="a", cap="users"}', values: 80x5 79}
      - {series: 'imprint_capacity_used{job="imprint", instance="b", cap="users"}', values: 80x5 79}
      - {series: 'imprint_capacity_limit{job="imprint", instance="a", cap="users"}', values: 100x6}
      - {series: 'imprint_capacity_limit{job="imprint", instance="b", cap="users"}', values: 100x6}
    alert_rule_test:
      - {alertname: ImprintCapacityLow, eval_time: 4m}
      - alertname: ImprintCapacityLow
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, cap: users}
            exp_annotations:
              summary: "imprint uses 80% of its limit on users."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintCapacityLow, eval_time: 6m}

  - name: a transaction outlives the longest timeout
    interval: 1m
    input_series:
      - {series: 'imprint_transaction_oldest_open_seconds{job="imprint", instance="a"}', values: 3650x2 3590}
      - {series: 'imprint_transaction_oldest_open_seconds{job="imprint", instance="b"}', values: 3590x3}
    alert_rule_test:
      - {alertname: ImprintTransactionStuck, eval_time: 1m}
      - alertname: ImprintTransactionStuck
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "A transaction on a has outlived the longest timeout."
              runbook_url: docs/monitoring.md#client-alerts
      - {alertname: ImprintTransactionStuck, eval_time: 3m}

  - name: a late clock alerts once, however many nodes see it
    interval: 1m
    input_series:
      - {series: 'imprint_clock_offset_seconds{job="imprint", instance="a", node="3"}', values: -9x5 0}
      - {series: 'imprint_clock_offset_seconds{job="imprint", instance="b", node="3"}', values: -9x5 0}
      - {series: 'imprint_clock_offset_seconds{job="imprint", instance="a", node="2"}', values: 4x6}
    alert_rule_test:
      - {alertname: ImprintClockSkew, eval_time: 4m}
      - alertname: ImprintClockSkew
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, node: 3}
            exp_annotations:
              summary: "The clock of node 3 is over 5 s from cluster time."
              runbook_url: docs/monitoring.md#clock-alerts
      - {alertname: ImprintClockSkew, eval_time: 6m}

  - name: clocks disagree
    interval: 1m
    input_series:
      - {series: 'imprint_clock_agreed{job="imprint", instance="a"}', values: 0x10 1}
      - {series: 'imprint_clock_agreed{job="imprint", instance="b"}', values: 1x11}
    alert_rule_test:
      - {alertname: ImprintExpiryPaused, eval_time: 9m}
      - alertname: ImprintExpiryPaused
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "Nothing expires on a, because no majority of clocks agrees."
              runbook_url: docs/monitoring.md#clock-alerts
      - {alertname: ImprintExpiryPaused, eval_time: 11m}

  - name: a compaction pass takes over an hour
    interval: 1m
    input_series:
      - {series: 'imprint_compaction_delay_seconds{job="imprint", instance="a", topic="t", partition="0"}', values: 0+60x61 0}
    alert_rule_test:
      - {alertname: ImprintCompactionBehind, eval_time: 60m}
      - alertname: ImprintCompactionBehind
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, topic: t, partition: "0"}
            exp_annotations:
              summary: "Compaction of t partition 0 has been due for over an hour."
              runbook_url: docs/monitoring.md#compaction-alerts
      - {alertname: ImprintCompactionBehind, eval_time: 62m}

  - name: compaction fails for ten minutes
    interval: 1m
    input_series:
      - {series: 'imprint_compaction_failing{job="imprint", instance="a", topic="t", partition="0"}', values: 1x10 0}
    alert_rule_test:
      - {alertname: ImprintCompactionFailing, eval_time: 9m}
      - alertname: ImprintCompactionFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, topic: t, partition: "0"}
            exp_annotations:
              summary: "Compaction of t partition 0 keeps failing."
              runbook_url: docs/monitoring.md#compaction-alerts
      - {alertname: ImprintCompactionFailing, eval_time: 11m}

  - name: uploads stall, and then continue
    interval: 1m
    input_series:
      - {series: 'imprint_tier_upload_delay_seconds{job="imprint", instance="a", topic="t", partition="0"}', values: 0+60x31 0}
    alert_rule_test:
      - {alertname: ImprintUploadStalled, eval_time: 30m}
      - alertname: ImprintUploadStalled
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, topic: t, partition: "0"}
            exp_annotations:
              summary: "Nothing of t partition 0 has been uploaded for over 30 minutes."
              runbook_url: docs/monitoring.md#tiering-alerts
      - {alertname: ImprintUploadStalled, eval_time: 32m}

  - name: an object is missing for ten minutes
    interval: 1m
    input_series:
      - {series: 'imprint_tier_bad_objects{job="imprint", instance="a"}', values: 1x10 0}
    alert_rule_test:
      - {alertname: ImprintObjectLost, eval_time: 9m}
      - alertname: ImprintObjectLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: imprint, instance: a}
            exp_annotations:
              summary: "a finds an object of a tiered partition missing or altered."
              runbook_url: docs/monitoring.md#tiering-alerts
      - {alertname: ImprintObjectLost, eval_time: 11m}

  - name: the bucket refuses deletes for ten minutes, and uploads briefly
    interval: 1m
    input_series:
      - {series: 'imprint_tier_failing{job="imprint", instance="a", work="delete"}', values: 3x10 0}
      - {series: 'imprint_tier_failing{job="imprint", instance="a", work="upload"}', values: 0x8 1x2}
    alert_rule_test:
      - {alertname: ImprintTieringFailing, eval_time: 9m}
      - alertname: ImprintTieringFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, work: delete}
            exp_annotations:
              summary: "a keeps failing to delete in tiered storage."
              runbook_url: docs/monitoring.md#tiering-alerts
      - {alertname: ImprintTieringFailing, eval_time: 11m}

  - name: tiering is paused until it is resumed
    interval: 1m
    input_series:
      - {series: 'imprint_tier_paused{job="imprint", instance="a"}', values: 1x5 0}
    alert_rule_test:
      - {alertname: ImprintTieringPaused, eval_time: 4m}
      - alertname: ImprintTieringPaused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a uploads and deletes nothing, since another cluster may use its objects."
              runbook_url: docs/monitoring.md#tiering-alerts
      - {alertname: ImprintTieringPaused, eval_time: 6m}

  - name: a mirror halts for a quarter of an hour
    interval: 1m
    input_series:
      - {series: 'imprint_mirror_lag_seconds{job="imprint", instance="a", link="old", topic="t", partition="0"}', values: 0+60x16 0}
      - {series: 'imprint_mirror_topics{job="imprint", instance="a", link="old", state="halted"}', values: 1x16 0}
      - {series: 'imprint_mirror_topics{job="imprint", instance="a", link="old", state="mirroring"}', values: 1x17}
      - {series: 'imprint_mirror_suspect_topics{job="imprint", instance="a", link="old"}', values: 1x16 0}
      - {series: 'imprint_mirror_checkpoint_age_seconds{job="imprint", instance="a", link="old"}', values: 0+60x16 0}
    alert_rule_test:
      - {alertname: ImprintMirrorBehind, eval_time: 15m}
      - alertname: ImprintMirrorBehind
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, link: old, topic: t}
            exp_annotations:
              summary: "Mirror t is more than five minutes behind its source."
              runbook_url: docs/monitoring.md#mirror-alerts
      - {alertname: ImprintMirrorBehind, eval_time: 17m}
      - {alertname: ImprintMirrorStopped, eval_time: 4m}
      - alertname: ImprintMirrorStopped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, link: old}
            exp_annotations:
              summary: "A mirror of link old is halted or sealing."
              runbook_url: docs/monitoring.md#mirror-alerts
      - {alertname: ImprintMirrorStopped, eval_time: 17m}
      - {alertname: ImprintMirrorSuspect, eval_time: 4m}
      - alertname: ImprintMirrorSuspect
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, link: old}
            exp_annotations:
              summary: "A mirror of link old may differ from its source."
              runbook_url: docs/monitoring.md#mirror-alerts
      - {alertname: ImprintMirrorSuspect, eval_time: 17m}
      - {alertname: ImprintMirrorOffsetsStale, eval_time: 15m}
      - alertname: ImprintMirrorOffsetsStale
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, link: old}
            exp_annotations:
              summary: "Link old has copied no group offsets for 15 minutes."
              runbook_url: docs/monitoring.md#mirror-alerts
      - {alertname: ImprintMirrorOffsetsStale, eval_time: 17m}

  - name: a certificate enters its last 14 days and is renewed
    interval: 1m
    input_series:
      - {series: 'imprint_tls_expiry_timestamp_seconds{job="imprint", instance="a", certificate="node"}', values: 1209630x1 31536000}
    alert_rule_test:
      - {alertname: ImprintCertificateExpiring, eval_time: 0m}
      - alertname: ImprintCertificateExpiring
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, certificate: node}
            exp_annotations:
              summary: "The node certificate of a expires within 14 days."
              runbook_url: docs/monitoring.md#certificate-alerts
      - {alertname: ImprintCertificateExpiring, eval_time: 2m}

  - name: a short-lived revocation list is not replaced
    interval: 1m
    input_series:
      - {series: 'imprint_tls_expiry_timestamp_seconds{job="imprint", instance="a", certificate="crl"}', values: 30x1}
    alert_rule_test:
      - {alertname: ImprintCertificateExpiring, eval_time: 0m}
      - {alertname: ImprintRevocationListOverdue, eval_time: 0m}
      - alertname: ImprintRevocationListOverdue
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a, certificate: crl}
            exp_annotations:
              summary: "A revocation list of a is past its next update."
              runbook_url: docs/monitoring.md#certificate-alerts

  - name: the OpenID Connect provider stays down
    interval: 1m
    input_series:
      - {series: 'imprint_oidc_fetch_failed{job="imprint", instance="a"}', values: 1x5 0}
    alert_rule_test:
      - {alertname: ImprintProviderKeysUnavailable, eval_time: 4m}
      - alertname: ImprintProviderKeysUnavailable
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "a can't fetch the OpenID Connect provider's keys."
              runbook_url: docs/monitoring.md#certificate-alerts
      - {alertname: ImprintProviderKeysUnavailable, eval_time: 6m}

  - name: TLS files stay unusable
    interval: 1m
    input_series:
      - {series: 'imprint_tls_reload_failed{job="imprint", instance="a"}', values: 1x5 0}
      - {series: 'imprint_tls_reload_failed{job="imprint", instance="b"}', values: 0x6}
    alert_rule_test:
      - {alertname: ImprintCertificateReloadFailed, eval_time: 4m}
      - alertname: ImprintCertificateReloadFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: imprint, instance: a}
            exp_annotations:
              summary: "The TLS files of a are unusable, so it would not start again."
              runbook_url: docs/monitoring.md#certificate-alerts
      - {alertname: ImprintCertificateReloadFailed, eval_time: 6m}
