# Prometheus alerting rules: one per Tenure alert, and two for what a process cannot report itself.
#
# Before you install this file, replace `docs/operations/runbook.md` in the first rule with the
# URL at which you publish that page. All other rules refer to the same `runbook_url`.
#
# Every member reports on the whole cluster, so the rules drop the `instance` label to merge the
# duplicates. `node` is the affected member or server, and `subject` is the affected gate, group,
# schedule or migration.
groups:
  - name: tenure
    rules:
      # A process that is down exports no alerts. A job counts as Tenure's if its name says so, or
      # if any of its targets has exported Tenure's metrics in the last week.
      - alert: TenureTargetDown
        expr: |
          label_replace(
            up{job=~".*tenure.*"} == 0
              or (up == 0 and on (job) max_over_time(tenure_build_info[1w])),
            "id", "target_down", "", ""
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook_url: &runbook_url "docs/operations/runbook.md#{{ $labels.id }}"
      # A member that crashes forgets the changes that it has seen, but Prometheus does not. The
      # threshold and the window are those of etcd's alert `etcdHighNumberOfLeaderChanges`.
      - alert: TenureLeaderFlapping
        expr: |
          label_replace(
            max by (job) (increase(tenure_raft_leader_changes_total[15m])) >= 4,
            "id", "leader_flapping", "", ""
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The Raft leader changes frequently"
          runbook_url: *runbook_url
      # This rule keeps `instance`: a member that is partitioned reports it alone.
      - alert: TenureNoQuorum
        expr: tenure_alert_active{id="no_quorum"}
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no leader or no quorum"
          runbook_url: *runbook_url
      - alert: TenureNodePoisoned
        expr: max by (job, id, node, subject) (tenure_alert_active{id="node_poisoned"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} is poisoned and rejects all calls"
          runbook_url: *runbook_url
      - alert: TenureMemberDiverged
        expr: max by (job, id, node, subject) (tenure_alert_active{id="member_diverged"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} disagrees with other members"
          runbook_url: *runbook_url
      - alert: TenureMemberUnreachable
        expr: max by (job, id, node, subject) (tenure_alert_active{id="member_unreachable"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} is unreachable"
          runbook_url: *runbook_url
      - alert: TenureMemberLagging
        expr: max by (job, id, node, subject) (tenure_alert_active{id="member_lagging"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} is not replicating the log or cannot commit"
          runbook_url: *runbook_url
      - alert: TenureGroupNoPrimary
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_no_primary"})
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.subject }} has no primary"
          runbook_url: *runbook_url
      - alert: TenureGroupPrimaryFailing
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_primary_failing"})
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The primary of group {{ $labels.subject }} cannot serve"
          runbook_url: *runbook_url
      - alert: TenureGroupBelowMinInSync
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_below_min_in_sync"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.subject }} cannot acknowledge writes"
          runbook_url: *runbook_url
      - alert: TenureGroupFlapping
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_flapping"})
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.subject }} is flapping"
          runbook_url: *runbook_url
      - alert: TenureGateNoHolder
        expr: max by (job, id, node, subject) (tenure_alert_active{id="gate_no_holder"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Gate {{ $labels.subject }} has no lease holder"
          runbook_url: *runbook_url
      - alert: TenureWritesRejected
        expr: max by (job, id, node, subject) (tenure_alert_active{id="writes_rejected"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Gate {{ $labels.subject }} on {{ $labels.node }} is rejecting writes"
          runbook_url: *runbook_url
      - alert: TenureWritesUnguarded
        expr: max by (job, id, node, subject) (tenure_alert_active{id="writes_unguarded"})
        labels: {severity: critical}
        annotations:
          summary: "Gate {{ $labels.subject }} on {{ $labels.node }} admits writes without a lease"
          runbook_url: *runbook_url
      - alert: TenureEntriesSkipped
        expr: max by (job, id, node, subject) (tenure_alert_active{id="entries_skipped"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} skipped log entries"
          runbook_url: *runbook_url
      - alert: TenureDiskFull
        expr: max by (job, id, node, subject) (tenure_alert_active{id="disk_full"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.node }} is full"
          runbook_url: *runbook_url
      - alert: TenureNoFaultTolerance
        expr: max by (job, id, node, subject) (tenure_alert_active{id="no_fault_tolerance"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster cannot tolerate a member failure"
          runbook_url: *runbook_url
      - alert: TenureGroupUnderReplicated
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_under_replicated"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} is under-replicated"
          runbook_url: *runbook_url
      - alert: TenureGroupUnboundedLoss
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_unbounded_loss"})
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} may have lost acknowledged writes"
          runbook_url: *runbook_url
      - alert: TenureGroupBoundedLoss
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_bounded_loss"})
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} may have lost its latest writes"
          runbook_url: *runbook_url
      - alert: TenureGroupReplicaDegraded
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_replica_degraded"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} has a degraded replica"
          runbook_url: *runbook_url
      - alert: TenureGroupFailsafeInUse
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_failsafe_in_use"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} depends on its failsafe"
          runbook_url: *runbook_url
      - alert: TenureGroupFailsafeUnarmed
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_failsafe_unarmed"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The failsafe of group {{ $labels.subject }} is not armed"
          runbook_url: *runbook_url
      - alert: TenureGroupLeaseTooShort
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_lease_too_short"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} may be unable to fail over"
          runbook_url: *runbook_url
      - alert: TenureGroupPrimarySlow
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_primary_slow"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The primary of group {{ $labels.subject }} is slow"
          runbook_url: *runbook_url
      - alert: TenureGroupRefusingClients
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_refusing_clients"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A server of group {{ $labels.subject }} refuses new clients"
          runbook_url: *runbook_url
      - alert: TenureGroupPaused
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_paused"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.subject }} is paused"
          runbook_url: *runbook_url
      - alert: TenureCallbackFailing
        expr: max by (job, id, node, subject) (tenure_alert_active{id="callback_failing"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A host callback of {{ $labels.node }} is failing"
          runbook_url: *runbook_url
      - alert: TenureRenewalLate
        expr: max by (job, id, node, subject) (tenure_alert_active{id="renewal_late"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Lease renewals of gate {{ $labels.subject }} on {{ $labels.node }} are late"
          runbook_url: *runbook_url
      - alert: TenureClockUnreliable
        expr: max by (job, id, node, subject) (tenure_alert_active{id="clock_unreliable"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.node }} is unreliable"
          runbook_url: *runbook_url
      - alert: TenureTokensAhead
        expr: max by (job, id, node, subject) (tenure_alert_active{id="tokens_ahead"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Fencing tokens are ahead of the clock"
          runbook_url: *runbook_url
      - alert: TenureDiskSlow
        expr: max by (job, id, node, subject) (tenure_alert_active{id="disk_slow"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} is slow"
          runbook_url: *runbook_url
      # Members raise this alert for their clients too, such as the database servers.
      - alert: TenureCertificateExpires
        expr: max by (job, id, node, subject) (tenure_alert_active{id="certificate_expires"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.node }} has expired, or expires soon"
          runbook_url: *runbook_url
      - alert: TenureCertificateReload
        expr: max by (job, id, node, subject) (tenure_alert_active{id="certificate_reload"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} cannot reload its certificate"
          runbook_url: *runbook_url
      - alert: TenureRevocationsDiffer
        expr: max by (job, id, node, subject) (tenure_alert_active{id="revocations_differ"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} has a different list of revoked certificates"
          runbook_url: *runbook_url
      - alert: TenureScheduleFailed
        expr: max by (job, id, node, subject) (tenure_alert_active{id="schedule_failed"})
        labels: {severity: warning}
        annotations:
          summary: "Schedule {{ $labels.subject }} has failed"
          runbook_url: *runbook_url
      - alert: TenureScheduleStuck
        expr: max by (job, id, node, subject) (tenure_alert_active{id="schedule_stuck"})
        labels: {severity: warning}
        annotations:
          summary: "Schedule {{ $labels.subject }} is stuck"
          runbook_url: *runbook_url
      - alert: TenureScheduleMissed
        expr: max by (job, id, node, subject) (tenure_alert_active{id="schedule_missed"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Schedule {{ $labels.subject }} does not start"
          runbook_url: *runbook_url
      # Experimental: this alert may change in any release.
      - alert: TenureMigrationStalled
        expr: max by (job, id, node, subject) (tenure_alert_active{id="migration_stalled"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Migration {{ $labels.subject }} is stalled"
          runbook_url: *runbook_url
      # Experimental: this alert may change in any release.
      - alert: TenureHostStalled
        expr: max by (job, id, node, subject) (tenure_alert_active{id="host_stalled"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} cannot apply a catalog change"
          runbook_url: *runbook_url
      # Experimental: this alert may change in any release.
      - alert: TenureCatalogCheckHung
        expr: max by (job, id, node, subject) (tenure_alert_active{id="catalog_check_hung"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A catalog check is hung on {{ $labels.node }}"
          runbook_url: *runbook_url
      - alert: TenureGroupFailover
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_failover"})
        labels: {severity: info}
        annotations:
          summary: "Group {{ $labels.subject }} has failed over"
          runbook_url: *runbook_url
      - alert: TenureGroupFailsafeUsed
        expr: max by (job, id, node, subject) (tenure_alert_active{id="group_failsafe_used"})
        labels: {severity: info}
        annotations:
          summary: "Group {{ $labels.subject }} has depended on its failsafe"
          runbook_url: *runbook_url
      - alert: TenureOpsListenFailed
        expr: max by (job, id, node, subject) (tenure_alert_active{id="ops_listen_failed"})
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.node }} cannot bind its ops_listen address"
          runbook_url: *runbook_url
      - alert: TenureVersionSkew
        expr: max by (job, id, node, subject) (tenure_alert_active{id="version_skew"})
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Members are running different versions"
          runbook_url: *runbook_url
      - alert: TenureUpgradeUnfinished
        expr: max by (job, id, node, subject) (tenure_alert_active{id="upgrade_unfinished"})
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The upgrade is not finished"
          runbook_url: *runbook_url
      - alert: TenureUnsafeOption
        expr: max by (job, id, node, subject) (tenure_alert_active{id="unsafe_option"})
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ or $labels.node $labels.subject }} has an unsafe option enabled"
          runbook_url: *runbook_url
