apiVersion: v2
name: tenure
description: A Tenure cluster, and optionally Redis or Valkey with fenced failover
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.25.0-0"
