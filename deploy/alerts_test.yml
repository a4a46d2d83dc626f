# `promtool test rules deploy/alerts_test.yml`
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: an election raises no alert, but a longer quorum loss does
    interval: 15s
    input_series:
      - series: tenure_alert_active{id="no_quorum", job="orders", instance="a"}
        values: _ _ 1 1 1 1 stale
    alert_rule_test:
      - eval_time: 30s
        alertname: TenureNoQuorum
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureNoQuorum
        exp_alerts:
          - exp_labels:
              {id: no_quorum, job: orders, instance: a, severity: critical}
            exp_annotations:
              summary: a sees no leader or no quorum
              runbook_url: docs/operations/runbook.md#no_quorum
      - eval_time: 90s
        alertname: TenureNoQuorum
        exp_alerts: []

  - name: two reports of the same problem are one alert, which names the member or group
    interval: 15s
    input_series:
      - series: tenure_alert_active{id="member_unreachable", node="c", job="orders", instance="a"}
        values: 1x30
      - series: tenure_alert_active{id="member_unreachable", node="c", job="orders", instance="b"}
        values: 1x30
      - series: tenure_alert_active{id="group_under_replicated", subject="carts", job="orders"}
        values: 1x30
      - series: tenure_alert_active{id="node_poisoned", node="b", job="orders", instance="a"}
        values: _ _ 1
    alert_rule_test:
      - eval_time: 15s
        alertname: TenureMemberUnreachable
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureMemberUnreachable
        exp_alerts:
          - exp_labels:
              {id: member_unreachable, job: orders, node: c, severity: critical}
            exp_annotations:
              summary: c is unreachable
              runbook_url: docs/operations/runbook.md#member_unreachable
      - eval_time: 30s
        alertname: TenureNodePoisoned
        exp_alerts:
          - exp_labels:
              {id: node_poisoned, job: orders, node: b, severity: critical}
            exp_annotations:
              summary: b is poisoned and rejects all calls
              runbook_url: docs/operations/runbook.md#node_poisoned
      - eval_time: 4m
        alertname: TenureGroupUnderReplicated
        exp_alerts: []
      - eval_time: 6m
        alertname: TenureGroupUnderReplicated
        exp_alerts:
          - exp_labels:
              {id: group_under_replicated, job: orders, subject: carts, severity: warning}
            exp_annotations:
              summary: Group carts is under-replicated
              runbook_url: docs/operations/runbook.md#group_under_replicated

  - name: a failsafe that is in use raises an alert sooner than one that is not armed
    interval: 15s
    input_series:
      - series: tenure_alert_active{id="group_failsafe_in_use", node="a", subject="carts"}
        values: 1x30
      - series: tenure_alert_active{id="group_failsafe_unarmed", subject="users"}
        values: 1x30
    alert_rule_test:
      - eval_time: 15s
        alertname: TenureGroupFailsafeInUse
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureGroupFailsafeInUse
        exp_alerts:
          - exp_labels:
              {id: group_failsafe_in_use, node: a, subject: carts, severity: warning}
            exp_annotations:
              summary: Group carts depends on its failsafe
              runbook_url: docs/operations/runbook.md#group_failsafe_in_use
      - eval_time: 4m
        alertname: TenureGroupFailsafeUnarmed
        exp_alerts: []
      - eval_time: 6m
        alertname: TenureGroupFailsafeUnarmed
        exp_alerts:
          - exp_labels:
              {id: group_failsafe_unarmed, subject: users, severity: warning}
            exp_annotations:
              summary: The failsafe of group users is not armed
              runbook_url: docs/operations/runbook.md#group_failsafe_unarmed

  - name: a group that is left paused raises an alert
    interval: 1m
    input_series:
      - series: tenure_alert_active{id="group_paused", subject="carts"}
        values: 1x70
    alert_rule_test:
      - eval_time: 61m
        alertname: TenureGroupPaused
        exp_alerts:
          - exp_labels: {id: group_paused, subject: carts, severity: warning}
            exp_annotations:
              summary: Group carts is paused
              runbook_url: docs/operations/runbook.md#group_paused

  - name: a target that is down raises an alert, unless it belongs to another service
    interval: 15s
    input_series:
      - series: up{job="orders", instance="a"}
        values: 1 1 0x60
      - series: tenure_build_info{version="0.1.0", job="orders", instance="a"}
        values: 1 1 stale
      - series: up{job="web", instance="w"}
        values: 0x60
      - series: up{job="tenure", instance="new"}
        values: _x40 0x20
    alert_rule_test:
      - eval_time: 60s
        alertname: TenureTargetDown
        exp_alerts: []
      - eval_time: 9m
        alertname: TenureTargetDown
        exp_alerts:
          - exp_labels:
              {id: target_down, job: orders, instance: a, severity: critical}
            exp_annotations:
              summary: Prometheus cannot scrape a
              runbook_url: docs/operations/runbook.md#target_down
      - eval_time: 14m
        alertname: TenureTargetDown
        exp_alerts:
          - exp_labels:
              {id: target_down, job: orders, instance: a, severity: critical}
            exp_annotations:
              summary: Prometheus cannot scrape a
              runbook_url: docs/operations/runbook.md#target_down
          - exp_labels:
              {id: target_down, job: tenure, instance: new, severity: critical}
            exp_annotations:
              summary: Prometheus cannot scrape new
              runbook_url: docs/operations/runbook.md#target_down

  - name: leaders that crash in turn raise an alert, although no member counts more than three
    interval: 1m
    input_series:
      - series: tenure_raft_leader_changes_total{job="orders", instance="a"}
        values: 1 1 2 3 stale 1 2 3 stale 1x30
      - series: tenure_raft_leader_changes_total{job="orders", instance="b"}
        values: 1 1 2 stale 1 2 3 stale 1 2x30
      - series: tenure_raft_leader_changes_total{job="restarted", instance="c"}
        values: 7 7 8 9 stale 1x34
    alert_rule_test:
      - eval_time: 14m
        alertname: TenureLeaderFlapping
        exp_alerts:
          - exp_labels: {id: leader_flapping, job: orders, severity: warning}
            exp_annotations:
              summary: The Raft leader changes frequently
              runbook_url: docs/operations/runbook.md#leader_flapping
      - eval_time: 30m
        alertname: TenureLeaderFlapping
        exp_alerts: []
