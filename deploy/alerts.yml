# Prometheus alerting rules, one per Tenure alert. docs/operations.md has the runbooks.
# Every member reports on the whole cluster, so each rule takes the maximum.
groups:
  - name: tenure
    rules:
      - alert: TenureNoQuorum
        expr: max by (job) (tenure_alerts{id="no_quorum"}) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader or no quorum"
          runbook: "docs/operations.md#no_quorum"
      - alert: TenureNodePoisoned
        expr: max by (job) (tenure_alerts{id="node_poisoned"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A node is poisoned and rejects all calls"
          runbook: "docs/operations.md#node_poisoned"
      - alert: TenureMemberUnreachable
        expr: max by (job) (tenure_alerts{id="member_unreachable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A member is unreachable"
          runbook: "docs/operations.md#member_unreachable"
      - alert: TenureGroupNoPrimary
        expr: max by (job) (tenure_alerts{id="group_no_primary"}) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "A replica group has no primary"
          runbook: "docs/operations.md#group_no_primary"
      - alert: TenureGroupBelowMinInSync
        expr: max by (job) (tenure_alerts{id="group_below_min_in_sync"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A replica group has too few in-sync replicas to acknowledge writes"
          runbook: "docs/operations.md#group_below_min_in_sync"
      - alert: TenureWritesRejected
        expr: max by (job) (tenure_alerts{id="writes_rejected"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Writes are being rejected and no server has the gate open"
          runbook: "docs/operations.md#writes_rejected"
      - alert: TenureWritesUnguarded
        expr: max by (job) (tenure_alerts{id="writes_unguarded"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A gate is admitting writes without a lease"
          runbook: "docs/operations.md#writes_unguarded"
      - alert: TenureEntriesSkipped
        expr: max by (job) (tenure_alerts{id="entries_skipped"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A member skipped log entries"
          runbook: "docs/operations.md#entries_skipped"
      - alert: TenureDiskFull
        expr: max by (job) (tenure_alerts{id="disk_full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of a member is full"
          runbook: "docs/operations.md#disk_full"
      - alert: TenureNoFaultTolerance
        expr: max by (job) (tenure_alerts{id="no_fault_tolerance"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster cannot tolerate a member failure"
          runbook: "docs/operations.md#no_fault_tolerance"
      - alert: TenureGroupUnderReplicated
        expr: max by (job) (tenure_alerts{id="group_under_replicated"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A replica is down, out of sync or unproven"
          runbook: "docs/operations.md#group_under_replicated"
      - alert: TenureCallbackFailing
        expr: max by (job) (tenure_alerts{id="callback_failing"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A host callback is failing"
          runbook: "docs/operations.md#callback_failing"
      - alert: TenureRenewalLate
        expr: max by (job) (tenure_alerts{id="renewal_late"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Lease renewals are late"
          runbook: "docs/operations.md#renewal_late"
      - alert: TenureClockUnreliable
        expr: max by (job) (tenure_alerts{id="clock_unreliable"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A server's clock is unreliable"
          runbook: "docs/operations.md#clock_unreliable"
      - alert: TenureDiskSlow
        expr: max by (job) (tenure_alerts{id="disk_slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A disk is slow"
          runbook: "docs/operations.md#disk_slow"
      - alert: TenureCertificateExpires
        expr: max by (job) (tenure_alerts{id="certificate_expires"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate expires within 14 days"
          runbook: "docs/operations.md#certificate_expires"
      - alert: TenureCertificateReload
        expr: max by (job) (tenure_alerts{id="certificate_reload"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A certificate cannot be reloaded"
          runbook: "docs/operations.md#certificate_reload"
      - alert: TenureScheduleFailed
        expr: max by (job) (tenure_alerts{id="schedule_failed"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The last run of a schedule failed"
          runbook: "docs/operations.md#schedule_failed"
      - alert: TenureScheduleStuck
        expr: max by (job) (tenure_alerts{id="schedule_stuck"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A run ignored a stop request"
          runbook: "docs/operations.md#schedule_stuck"
      - alert: TenureScheduleMissed
        expr: max by (job) (tenure_alerts{id="schedule_missed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A schedule missed a tick, or has no worker"
          runbook: "docs/operations.md#schedule_missed"
      - alert: TenureMigrationStalled
        expr: max by (job) (tenure_alerts{id="migration_stalled"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A shard migration is stalled"
          runbook: "docs/operations.md#migration_stalled"
      - alert: TenureHostStalled
        expr: max by (job) (tenure_alerts{id="host_stalled"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A host cannot apply a catalog change"
          runbook: "docs/operations.md#host_stalled"
      - alert: TenureCatalogCheckHung
        expr: max by (job) (tenure_alerts{id="catalog_check_hung"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A catalog check is hung"
          runbook: "docs/operations.md#catalog_check_hung"
      - alert: TenureOpsListenFailed
        expr: max by (job) (tenure_alerts{id="ops_listen_failed"}) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "A node cannot bind its ops_listen address"
          runbook: "docs/operations.md#ops_listen_failed"
      - alert: TenureVersionSkew
        expr: max by (job) (tenure_alerts{id="version_skew"}) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Members are running different versions"
          runbook: "docs/operations.md#version_skew"
      - alert: TenureUnsafeOption
        expr: max by (job) (tenure_alerts{id="unsafe_option"}) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "An unsafe option is enabled"
          runbook: "docs/operations.md#unsafe_option"
