# Prometheus alerting rules, one per Tenure alert. docs/operations.md has the runbooks.
# Every member reports on the whole cluster, so each rule takes the maximum.
groups:
  - name: tenure
    rules:
      - alert: TenureNoMajority
        expr: max by (job) (tenure_attention{id="no_majority"}) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No member leads, or no majority answers"
          runbook: "docs/operations.md#no_majority"
      - alert: TenureNodePoisoned
        expr: max by (job) (tenure_attention{id="node_poisoned"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A node refuses every call"
          runbook: "docs/operations.md#node_poisoned"
      - alert: TenureMemberSilent
        expr: max by (job) (tenure_attention{id="member_silent"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A member does not answer"
          runbook: "docs/operations.md#member_silent"
      - alert: TenureWritesRefused
        expr: max by (job) (tenure_attention{id="writes_refused"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Writes are refused and no server has the gate open"
          runbook: "docs/operations.md#writes_refused"
      - alert: TenureWritesUnguarded
        expr: max by (job) (tenure_attention{id="writes_unguarded"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Writes pass a closed gate"
          runbook: "docs/operations.md#writes_unguarded"
      - alert: TenureEntriesSkipped
        expr: max by (job) (tenure_attention{id="entries_skipped"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A member has left out a part of its log"
          runbook: "docs/operations.md#entries_skipped"
      - alert: TenureDiskFull
        expr: max by (job) (tenure_attention{id="disk_full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of a member is full"
          runbook: "docs/operations.md#disk_full"
      - alert: TenureNoneMayFail
        expr: max by (job) (tenure_attention{id="none_may_fail"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No further member may fail"
          runbook: "docs/operations.md#none_may_fail"
      - alert: TenureGateLate
        expr: max by (job) (tenure_attention{id="gate_late"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A gate is renewed late"
          runbook: "docs/operations.md#gate_late"
      - alert: TenureClockDistrusted
        expr: max by (job) (tenure_attention{id="clock_distrusted"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The time of a server is not trusted"
          runbook: "docs/operations.md#clock_distrusted"
      - alert: TenureDiskSlow
        expr: max by (job) (tenure_attention{id="disk_slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A disk is slow"
          runbook: "docs/operations.md#disk_slow"
      - alert: TenureCertificateExpires
        expr: max by (job) (tenure_attention{id="certificate_expires"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate expires within 14 days"
          runbook: "docs/operations.md#certificate_expires"
      - alert: TenureCertificateReload
        expr: max by (job) (tenure_attention{id="certificate_reload"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A new certificate is not taken over"
          runbook: "docs/operations.md#certificate_reload"
      - alert: TenureScheduleFailed
        expr: max by (job) (tenure_attention{id="schedule_failed"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The last run of a schedule failed"
          runbook: "docs/operations.md#schedule_failed"
      - alert: TenureScheduleStuck
        expr: max by (job) (tenure_attention{id="schedule_stuck"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A run did not stop when it was told to"
          runbook: "docs/operations.md#schedule_stuck"
      - alert: TenureScheduleMissed
        expr: max by (job) (tenure_attention{id="schedule_missed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A schedule missed a tick, or has no worker"
          runbook: "docs/operations.md#schedule_missed"
      - alert: TenureMoveStuck
        expr: max by (job) (tenure_attention{id="move_stuck"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A move of shards does not go on"
          runbook: "docs/operations.md#move_stuck"
      - alert: TenureHostStalled
        expr: max by (job) (tenure_attention{id="host_stalled"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A host cannot apply a change of the catalog"
          runbook: "docs/operations.md#host_stalled"
      - alert: TenureCheckHangs
        expr: max by (job) (tenure_attention{id="check_hangs"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A host does not finish a check of the catalog"
          runbook: "docs/operations.md#check_hangs"
      - alert: TenureProbesUnanswered
        expr: max by (job) (tenure_attention{id="probes_unanswered"}) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "A node answers no probes"
          runbook: "docs/operations.md#probes_unanswered"
      - alert: TenureVersionsDiffer
        expr: max by (job) (tenure_attention{id="versions_differ"}) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The members have different versions"
          runbook: "docs/operations.md#versions_differ"
      - alert: TenureWeakerMode
        expr: max by (job) (tenure_attention{id="weaker_mode"}) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A weaker mode is on"
          runbook: "docs/operations.md#weaker_mode"
