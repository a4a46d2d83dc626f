# `promtool test rules deploy/alerts_test.yml`
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - series: tenure_alerts{id="no_quorum", job="orders", instance="a"}
        values: 0 0 1 1 1 1 0
      - series: tenure_alerts{id="no_quorum", job="orders", instance="b"}
        values: 0 0 0 1 1 1 0
      - series: tenure_alerts{id="member_unreachable", job="orders", instance="a"}
        values: 0 1 0 0 0 0 0
      - series: tenure_alerts{id="node_poisoned", job="orders", instance="a"}
        values: 0 0 0 0 0 0 1
    alert_rule_test:
      - eval_time: 30s
        alertname: TenureNoQuorum
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureNoQuorum
        exp_alerts:
          - exp_labels: {job: orders, severity: critical}
            exp_annotations:
              summary: The cluster has no leader or no quorum
              runbook: docs/operations.md#no_quorum
      - eval_time: 90s
        alertname: TenureNoQuorum
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureMemberUnreachable
        exp_alerts: []
      - eval_time: 90s
        alertname: TenureNodePoisoned
        exp_alerts:
          - exp_labels: {job: orders, severity: critical}
            exp_annotations:
              summary: A node is poisoned and rejects all calls
              runbook: docs/operations.md#node_poisoned
