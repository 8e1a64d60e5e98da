# promtool test rules standby.test.yml
rule_files:
  - alerts.yml

tests:
  - name: a standby that has stalled, a fenced primary, and archival that fails
    interval: 1m
    input_series:
      - { series: 'mainstay_standby_lag_seconds{job="mainstay/b", instance="b"}', values: 0+60x30 }
      - { series: 'mainstay_cluster_fenced{job="mainstay/a", instance="a"}', values: 1x30 }
      - { series: 'mainstay_archival_lag_seconds{job="mainstay/a", instance="a"}', values: 3600+60x30 }
    alert_rule_test:
      - { eval_time: 6m, alertname: MainstayStandbyBehind }
      - eval_time: 10m
        alertname: MainstayStandbyBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay/b, instance: b }
            exp_annotations: { summary: The standby is behind by 10m 0s, description: "Run `mainstay standby status` to see why." }
      - eval_time: 6m
        alertname: MainstayClusterFenced
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay/a }
            exp_annotations:
              summary: The cluster is fenced, and runs no workflow
              description: "`mainstay cluster check` says whether a standby was promoted."
      - eval_time: 20m
        alertname: MainstayArchivalBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay/a }
            exp_annotations:
              summary: Expired workflows are not archived, so the disk grows
              description: "Run `mainstay archival status` to see why."
