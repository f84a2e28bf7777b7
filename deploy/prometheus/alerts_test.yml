# Unit tests of the alert rules: promtool test rules deploy/prometheus/alerts_test.yml
#
# Each test lists all alerts that are firing, so it also shows that the others are not.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a failed drive is reported once, and not after it was replaced
    interval: 1m
    input_series:
      - { series: 'cairn_drive_healthy{job="cairn",instance="a",node="1",drive="d",label="/d"}', values: 1 0x20 }
      - { series: 'cairn_drive_healthy{job="cairn",instance="b",node="1",drive="d",label="/d"}', values: 1 0x20 }
      - { series: 'cairn_drive_state{job="cairn",instance="a",drive="d",state="lost"}', values: _x10 1x10 }
    alert_rule_test:
      - alertname: CairnDriveFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: cairn, node: "1", drive: d, label: /d }
            exp_annotations:
              summary: Drive /d is missing or does not accept writes
              runbook: docs/how-to/alerts.md#cairndrivefailed
    promql_expr_test:
      - { expr: ALERTS, eval_time: 15m, exp_samples: [] }

  - name: a short restart is not reported, and a node that is down is reported without its drives
    interval: 1m
    input_series:
      - { series: 'up{job="cairn",instance="a"}', values: 1x20 }
      - { series: 'up{job="cairn",instance="b"}', values: 1 0 0 1 1 0x15 }
      - { series: 'up{job="other",instance="c"}', values: 0x20 }
      - { series: 'cairn_node_alive{job="cairn",instance="a",node="2"}', values: 1 0 0 1 1 0x15 }
      - { series: 'cairn_drive_healthy{job="cairn",instance="a",node="2",drive="d"}', values: 1 0 0 1 1 0x15 }
    promql_expr_test:
      - { expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
      - { expr: *firing, eval_time: 15m, exp_samples: [{ labels: '{alertname="CairnNodeDown"}', value: 1 }] }

  - name: a deteriorating drive is reported, and a single bad block is not
    interval: 1m
    input_series:
      - { series: 'cairn_problems{job="cairn",instance="a",name="drive-errors",severity="note"}', values: 1x10 stale }
      - { series: 'cairn_problems{job="cairn",instance="a",name="drive-errors",severity="warning"}', values: _x10 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 18m, exp_samples: [{ labels: '{alertname="CairnProblem"}', value: 1 }] }

  - name: a halted node is reported at once
    interval: 1m
    input_series:
      - { series: 'cairn_halted{job="cairn",instance="a"}', values: 1 1 stale }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [{ labels: '{alertname="CairnNodeHalted"}', value: 1 }] }
      - { expr: *firing, eval_time: 3m, exp_samples: [] }

  - name: a cluster is unavailable without a quorum, and when all nodes are down
    interval: 1m
    input_series:
      - { series: 'cairn_status_known{job="cairn-1",instance="a"}', values: 0x10 }
      - { series: 'up{job="cairn-2",instance="b"}', values: 0x10 }
      - { series: 'cairn_status_known{job="cairn-3",instance="c"}', values: 0x10 }
      - { series: 'cairn_status_known{job="cairn-3",instance="d"}', values: 1x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="CairnUnavailable"}', value: 2 }
          - { labels: '{alertname="CairnNodeDown"}', value: 1 }

  - name: a healthy server without parity and with few errors is not reported
    interval: 1m
    input_series:
      - { series: 'cairn_safety_level{job="cairn",level="unprotected"}', values: 1x70 }
      - { series: 'cairn_fully_redundant{job="cairn"}', values: 1x70 }
      - { series: 'cairn_requests_total{job="cairn",status="200"}', values: 0+100x70 }
      - { series: 'cairn_requests_total{job="cairn",status="501"}', values: 0+100x70 }
      - { series: 'cairn_requests_total{job="cairn",status="503"}', values: 0+1x70 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 70m, exp_samples: [] }

  - name: the old backup of an idle cluster is not reported, even just after a write
    interval: 1m
    input_series:
      - { series: 'cairn_backup_enabled{job="cairn",target="drives"}', values: 1x70 }
      - { series: 'cairn_backup_enabled{job="cairn",target="external"}', values: 0x70 }
      - { series: 'cairn_backup_age_seconds{job="cairn",target="drives"}', values: 90000+60x70 }
      - { series: 'cairn_backup_seconds_behind{job="cairn",target="drives"}', values: 0x69 94200 }
      - { series: 'cairn_backup_failing{job="cairn",target="drives"}', values: 0x70 }
      - { series: 'cairn_backup_hold_released{job="cairn",target="drives"}', values: 0x70 }
    promql_expr_test:
      - { expr: *firing, eval_time: 70m, exp_samples: [] }

  - name: a backup that is behind, failing or was never written is reported
    interval: 1m
    input_series:
      - { series: 'cairn_backup_seconds_behind{job="cairn-a",target="drives"}', values: 0+60x70 }
      - { series: 'cairn_backup_failing{job="cairn-b",target="external"}', values: 1x70 }
      - { series: 'cairn_backup_hold_released{job="cairn-b",target="external"}', values: 1x70 }
      - { series: 'cairn_backup_displaced{job="cairn-b",target="external"}', values: 1x70 }
      - { series: 'cairn_backup_contested{job="cairn-c",target="external"}', values: 1x70 }
      - { series: 'cairn_backup_enabled{job="cairn-c",target="external"}', values: 1x70 }
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="CairnBackupBehind"}', value: 3 }
          - { labels: '{alertname="CairnBackupShared"}', value: 2 }
          - { labels: '{alertname="CairnBackupHoldReleased"}', value: 1 }

  - name: problems of the backup of object data are reported, and a short delay or a finished fill is not
    interval: 1m
    input_series:
      - { series: 'cairn_backup_data_seconds_behind{job="cairn-a"}', values: 0+120x70 }
      - { series: 'cairn_backup_data_seconds_behind{job="cairn-b"}', values: 600x70 }
      - { series: 'cairn_backup_data_lost_bytes{job="cairn-a"}', values: 0x30 4096 0x38 }
      - { series: 'cairn_backup_data_lost_bytes{job="cairn-b"}', values: 0x70 }
      - { series: 'cairn_backup_lock_overdue{job="cairn-a"}', values: 1x70 }
      - { series: 'cairn_backup_lock_overdue{job="cairn-b"}', values: 0x65 1x4 }
      - { series: 'cairn_protection_lapsed{job="cairn-a",protection="backup"}', values: 1x70 }
      - { series: 'cairn_protection_lapsed{job="cairn-b",protection="backup"}', values: 0x70 }
      - { series: 'cairn_stripes_in_backup{job="cairn-a"}', values: 9x70 }
      - { series: 'cairn_stripes_in_backup{job="cairn-b"}', values: 9x30 0x39 }
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="CairnBackupDataBehind"}', value: 1 }
          - { labels: '{alertname="CairnBackupDataLost"}', value: 1 }
          - { labels: '{alertname="CairnBackupLockOverdue"}', value: 1 }
          - { labels: '{alertname="CairnProtectionLapsed"}', value: 1 }
          - { labels: '{alertname="CairnDataOnlyInBackup"}', value: 1 }

  - name: a target that is slow or down is reported, and one that is briefly behind is not
    interval: 1m
    input_series:
      - { series: 'cairn_consumer_lag_seconds{job="cairn",target="busy"}', values: 60x70 }
      - { series: 'cairn_consumers_failing{job="cairn",target="busy"}', values: 0x65 1x4 }
      - { series: 'cairn_consumer_lag_seconds{job="cairn",target="slow"}', values: 0+30x70 }
      - { series: 'cairn_consumers_failing{job="cairn",target="down"}', values: 2x70 }
      - { series: 'cairn_consumer_gaps{job="cairn",target="down"}', values: 1x70 }
      - { series: 'cairn_consumer_differences{job="cairn",target="slow"}', values: 4x70 }
      - { series: 'cairn_consumer_failures{job="cairn",target="slow"}', values: 3x70 }
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="CairnConsumerStuck"}', value: 2 }
          - { labels: '{alertname="CairnConsumerGap"}', value: 1 }
          - { labels: '{alertname="CairnReplicaDiffers"}', value: 1 }
          - { labels: '{alertname="CairnDeliveryFailures"}', value: 1 }

  - name: the remaining alerts fire
    interval: 1m
    input_series:
      - { series: 'cairn_stripes_lost{job="cairn"}', values: 3x70 }
      - { series: 'cairn_safety_level{job="cairn",level="lost"}', values: 1x70 }
      - { series: 'cairn_safety_level{job="cairn",level="may_be_unreadable"}', values: 1x70 }
      - { series: 'cairn_safety_level{job="cairn",level="diverged"}', values: 1x70 }
      - { series: 'cairn_fully_redundant{job="cairn"}', values: 0x70 }
      - { series: 'cairn_capacity_exhausted{job="cairn"}', values: 1x70 }
      - { series: 'cairn_repair_chunks_waiting_for_a_drive{job="cairn"}', values: 5x70 }
      - { series: 'cairn_drive_nearly_full{job="cairn",drive="d"}', values: 1x70 }
      - { series: 'cairn_history_limits_reached{job="cairn"}', values: 1x70 }
      - { series: 'cairn_requests_total{job="cairn",status="200"}', values: 0+100x70 }
      - { series: 'cairn_requests_total{job="cairn",status="503"}', values: 0+10x70 }
      - { series: 'cairn_quarantine_chunks{job="cairn"}', values: 7x70 }
      - { series: 'cairn_tasks_restarted{job="cairn"}', values: 1x70 }
      - { series: 'cairn_metadata_compaction_failing{job="cairn"}', values: 1x70 }
      - { series: 'cairn_certificate_days_left{job="cairn",certificate="s3"}', values: 13x70 }
      - { series: 'cairn_log_time_ahead_seconds{job="cairn"}', values: 900x70 }
      - { series: 'cairn_log_time_late_seconds{job="cairn"}', values: 0x70 }
      - { series: 'cairn_log_time_disputed{job="cairn"}', values: 0x70 }
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="CairnDataLost"}', value: 1 }
          - { labels: '{alertname="CairnDataAtRisk"}', value: 1 }
          - { labels: '{alertname="CairnDiverged"}', value: 1 }
          - { labels: '{alertname="CairnFull"}', value: 1 }
          - { labels: '{alertname="CairnRedundancyReduced"}', value: 1 }
          - { labels: '{alertname="CairnRepairNeedsDrive"}', value: 1 }
          - { labels: '{alertname="CairnDriveNearlyFull"}', value: 1 }
          - { labels: '{alertname="CairnHistoryLimitReached"}', value: 1 }
          - { labels: '{alertname="CairnServerErrors"}', value: 1 }
          - { labels: '{alertname="CairnChunksQuarantined"}', value: 1 }
          - { labels: '{alertname="CairnTaskRestarted"}', value: 1 }
          - { labels: '{alertname="CairnCompactionFailing"}', value: 1 }
          - { labels: '{alertname="CairnCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="CairnLogTimeOff"}', value: 1 }

  - name: a full drive is no alert while the cluster has room
    interval: 1m
    input_series:
      - { series: 'cairn_drive_nearly_full{job="cairn",drive="1",label="disk-1"}', values: 1x40 }
      - { series: 'cairn_problems{job="cairn",name="drive-full",severity="note"}', values: 1x20 0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="CairnDriveNearlyFull"}', value: 1 }

  - name: a stuck job is reported until it continues
    interval: 1m
    input_series:
      - { series: 'cairn_job_stuck{job="cairn",instance="a",name="expiration"}', values: 1x10 0x10 }
      - { series: 'cairn_job_stuck{job="cairn",instance="a",name="scrub"}', values: 0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="CairnJobStuck"}', value: 1 }
      - expr: *firing
        eval_time: 20m
        exp_samples: []
