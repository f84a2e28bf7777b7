# Prometheus alert rules for Cairn. docs/how-to/alerts.md says how to load them and what to do about each alert.
#
# A cluster is identified by the label `job`, whose value must contain "cairn", and in Kubernetes also by `namespace`.
# Every node exports the cluster-wide metrics, so they are aggregated with min or max.
groups:
  - name: cairn
    rules:
      - alert: CairnDataLost
        expr: >-
          max by (namespace, job) (cairn_stripes_lost)
          and max by (namespace, job) (cairn_safety_level{level="lost"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} stripes are permanently unreadable"
          runbook: docs/how-to/alerts.md#cairndatalost

      - alert: CairnDiverged
        expr: max by (namespace, job) (cairn_safety_level{level="diverged"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The metadata of a node differs from that of the others"
          runbook: docs/how-to/alerts.md#cairndiverged

      - alert: CairnDataAtRisk
        expr: max by (namespace, job) (cairn_safety_level{level=~"at_risk|may_be_unreadable"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The next drive failure can lose data, or too many drives have failed already"
          runbook: docs/how-to/alerts.md#cairndataatrisk

      - alert: CairnUnavailable
        expr: >-
          max by (namespace, job) (cairn_ready) == 0
          or max by (namespace, job) (cairn_status_known) == 0
          or max by (namespace, job) (up{job=~".*cairn.*"}) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "No node is ready, or no node can report the status of the cluster"
          runbook: docs/how-to/alerts.md#cairnunavailable

      - alert: CairnNodeHalted
        expr: cairn_halted == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has halted, because applying a log entry panicked"
          runbook: docs/how-to/alerts.md#cairnnodehalted

      - alert: CairnFull
        expr: max by (namespace, job) (cairn_capacity_exhausted) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes fail for lack of space"
          runbook: docs/how-to/alerts.md#cairnfull

      - alert: CairnNodeDown
        expr: up{job=~".*cairn.*"} == 0 or cairn_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down or not ready"
          runbook: docs/how-to/alerts.md#cairnnodedown

      - alert: CairnDriveFailed
        expr: >-
          min by (namespace, job, node, drive, label) (cairn_drive_healthy) == 0
          unless on (namespace, job, drive) cairn_drive_state{state=~"lost|removed"}
          unless on (namespace, job, node) cairn_node_alive == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.label }} is missing or does not accept writes"
          runbook: docs/how-to/alerts.md#cairndrivefailed

      - alert: CairnRedundancyReduced
        expr: min by (namespace, job) (cairn_fully_redundant) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Redundancy has been reduced for an hour"
          runbook: docs/how-to/alerts.md#cairnredundancyreduced

      - alert: CairnRepairNeedsDrive
        expr: max by (namespace, job) (cairn_repair_chunks_waiting_for_a_drive) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Repair has no drive for {{ $value }} chunks"
          runbook: docs/how-to/alerts.md#cairnrepairneedsdrive

      # The problem is only a note while the other drives of a cluster have room.
      - alert: CairnDriveNearlyFull
        expr: >-
          max by (namespace, job, drive, label) (cairn_drive_nearly_full) == 1
          unless on (namespace, job) cairn_problems{name=~"drive-full|drive-nearly-full", severity="note"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.label }} is nearly full"
          runbook: docs/how-to/alerts.md#cairndrivenearlyfull

      # The problems that need attention and have no rule of their own.
      - alert: CairnProblem
        expr: >-
          max by (namespace, job, name) (cairn_problems{severity=~"warning|critical",
          name=~"drive-filling-up|drive-errors|master-key-missing|master-keys-unavailable|access-keys-undecryptable|key-file-exposed|clock-wrong|job-paused|recovery-unfinished"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The status lists the problem {{ $labels.name }}"
          runbook: docs/how-to/alerts.md#cairnproblem

      - alert: CairnHistoryLimitReached
        expr: max by (namespace, job) (cairn_history_limits_reached) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A bucket refuses writes because its history has reached its limit"
          runbook: docs/how-to/alerts.md#cairnhistorylimitreached

      - alert: CairnServerErrors
        expr: >-
          sum by (namespace, job, instance) (rate(cairn_requests_total{status=~"500|503"}[5m]))
          / sum by (namespace, job, instance) (rate(cairn_requests_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests"
          runbook: docs/how-to/alerts.md#cairnservererrors

      - alert: CairnChunksQuarantined
        expr: max by (namespace, job) (cairn_quarantine_chunks) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The metadata may have been rolled back"
          runbook: docs/how-to/alerts.md#cairnchunksquarantined

      # The age alone means nothing: an idle cluster writes no backup.
      - alert: CairnBackupBehind
        expr: >-
          max by (namespace, job, target) (cairn_backup_seconds_behind) > 900
          or max by (namespace, job, target) (cairn_backup_failing) == 1
          or max by (namespace, job, target) (cairn_backup_enabled unless cairn_backup_age_seconds) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.target }} backup of the metadata is failing, behind or still missing"
          runbook: docs/how-to/alerts.md#cairnbackupbehind

      - alert: CairnBackupDataBehind
        expr: max by (namespace, job) (cairn_backup_data_seconds_behind) > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The backup of object data has not reached a complete restore point for over an hour"
          runbook: docs/how-to/alerts.md#cairnbackupdatabehind

      - alert: CairnProtectionLapsed
        expr: max by (namespace, job, protection) (cairn_protection_lapsed) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The protection {{ $labels.protection }} has lapsed"
          runbook: docs/how-to/alerts.md#cairnprotectionlapsed

      # The new upload soon resets the gauge, but the cause remains.
      - alert: CairnBackupDataLost
        expr: max by (namespace, job) (max_over_time(cairn_backup_data_lost_bytes[1h])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Files with object data are missing or damaged in the external backup"
          runbook: docs/how-to/alerts.md#cairnbackupdatalost

      - alert: CairnBackupLockOverdue
        expr: max by (namespace, job) (cairn_backup_lock_overdue) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The Object Lock on the external backup was not renewed in time"
          runbook: docs/how-to/alerts.md#cairnbackuplockoverdue

      - alert: CairnDataOnlyInBackup
        expr: max by (namespace, job) (cairn_stripes_in_backup) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} stripes are only in the external backup"
          runbook: docs/how-to/alerts.md#cairndataonlyinbackup

      - alert: CairnBackupShared
        expr: >-
          max by (namespace, job, target) (cairn_backup_displaced) == 1
          or max by (namespace, job, target) (cairn_backup_contested) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Another copy of this cluster uses the location of the external backup"
          runbook: docs/how-to/alerts.md#cairnbackupshared

      - alert: CairnBackupHoldReleased
        expr: max by (namespace, job, target) (cairn_backup_hold_released) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Garbage collection no longer waits for the {{ $labels.target }} backup"
          runbook: docs/how-to/alerts.md#cairnbackupholdreleased

      - alert: CairnConsumerStuck
        expr: >-
          max by (namespace, job, target) (cairn_consumer_lag_seconds) > 900
          or max by (namespace, job, target) (cairn_consumers_failing) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The target {{ $labels.target }} is failing or far behind"
          runbook: docs/how-to/alerts.md#cairnconsumerstuck

      - alert: CairnConsumerGap
        expr: max by (namespace, job, target) (cairn_consumer_gaps) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Changes expired before the target {{ $labels.target }} received them"
          runbook: docs/how-to/alerts.md#cairnconsumergap

      - alert: CairnReplicaDiffers
        expr: max by (namespace, job, target) (cairn_consumer_differences) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} keys differ from their replicas at the target {{ $labels.target }}"
          runbook: docs/how-to/alerts.md#cairnreplicadiffers

      - alert: CairnDeliveryFailures
        expr: max by (namespace, job, target) (cairn_consumer_failures) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} changes could not be delivered to the target {{ $labels.target }}"
          runbook: docs/how-to/alerts.md#cairndeliveryfailures

      - alert: CairnCompactionFailing
        expr: cairn_metadata_compaction_failing == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Metadata compaction keeps failing on {{ $labels.instance }}"
          runbook: docs/how-to/alerts.md#cairncompactionfailing

      - alert: CairnJobStuck
        expr: cairn_job_stuck == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The background job {{ $labels.name }} is stuck on {{ $labels.instance }}"
          runbook: docs/how-to/alerts.md#cairnjobstuck

      - alert: CairnTaskRestarted
        expr: cairn_tasks_restarted > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A background task has panicked on {{ $labels.instance }}"
          runbook: docs/how-to/alerts.md#cairntaskrestarted

      - alert: CairnLogTimeOff
        expr: cairn_log_time_ahead_seconds + cairn_log_time_late_seconds + cairn_log_time_disputed > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The time in the log of {{ $labels.instance }} differs from the clocks"
          runbook: docs/how-to/alerts.md#cairnlogtimeoff

      - alert: CairnCertificateExpiring
        expr: cairn_certificate_days_left < 14
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value }} days"
          runbook: docs/how-to/alerts.md#cairncertificateexpiring
