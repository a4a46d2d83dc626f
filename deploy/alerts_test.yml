# `promtool test rules deploy/alerts_test.yml`
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - series: tenure_attention{id="no_majority", job="orders", instance="a"}
        values: 0 0 1 1 1 1 0
      - series: tenure_attention{id="no_majority", job="orders", instance="b"}
        values: 0 0 0 1 1 1 0
      - series: tenure_attention{id="member_silent", job="orders", instance="a"}
        values: 0 1 0 0 0 0 0
      - series: tenure_attention{id="node_poisoned", job="orders", instance="a"}
        values: 0 0 0 0 0 0 1
    alert_rule_test:
      - eval_time: 30s
        alertname: TenureNoMajority
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureNoMajority
        exp_alerts:
          - exp_labels: {job: orders, severity: critical}
            exp_annotations:
              summary: No member leads, or no majority answers
              runbook: docs/operations.md#no_majority
      - eval_time: 90s
        alertname: TenureNoMajority
        exp_alerts: []
      - eval_time: 60s
        alertname: TenureMemberSilent
        exp_alerts: []
      - eval_time: 90s
        alertname: TenureNodePoisoned
        exp_alerts:
          - exp_labels: {job: orders, severity: critical}
            exp_annotations:
              summary: A node refuses every call
              runbook: docs/operations.md#node_poisoned
