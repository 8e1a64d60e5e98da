# promtool test rules notices.test.yml
rule_files:
  - alerts.yml

tests:
  - name: one namespace whose target is away, and one that is only busy
    interval: 1m
    input_series:
      - { series: 'mainstay_close_notices{job="mainstay", instance="a", namespace="shop", state="late"}', values: 0x9 7x20 }
      - { series: 'mainstay_close_notices{job="mainstay", instance="b", namespace="shop", state="late"}', values: 0x30 }
      - { series: 'mainstay_close_notices{job="mainstay", instance="a", namespace="busy", state="pending"}', values: 500x30 }
      - { series: 'mainstay_close_notices_given_up_total{job="mainstay", instance="b", namespace="shop"}', values: 0x19 1x100 }
    alert_rule_test:
      - { eval_time: 12m, alertname: MainstayNoticesBehind }
      - eval_time: 16m
        alertname: MainstayNoticesBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, namespace: shop }
            exp_annotations:
              summary: "Close notices of shop that are overdue: 7"
              description: "Their target does not accept them. Describe a run that `MainstayNotice = 'Pending'` lists to see why."
      - { eval_time: 16m, alertname: MainstayNoticesGivenUp }
      - eval_time: 25m
        alertname: MainstayNoticesGivenUp
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, namespace: shop }
            exp_annotations:
              summary: Close notices of shop were given up in the last hour
              description: "Their target will not hear of these runs. `MainstayNotice = 'GivenUp'` lists them until they are deleted."
      - { eval_time: 90m, alertname: MainstayNoticesGivenUp }

  - name: the first thing that a node reports of a quiet namespace is a notice that was given up
    interval: 1m
    input_series:
      - { series: 'mainstay_close_notices_given_up_total{job="mainstay", instance="a", namespace="nightly"}', values: _x20 1x100 _x20 1x100 }
    alert_rule_test:
      - eval_time: 25m
        alertname: MainstayNoticesGivenUp
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, namespace: nightly }
            exp_annotations:
              summary: Close notices of nightly were given up in the last hour
              description: "Their target will not hear of these runs. `MainstayNotice = 'GivenUp'` lists them until they are deleted."
      - { eval_time: 90m, alertname: MainstayNoticesGivenUp }
      # A gap in the scrapes does not raise it again.
      - { eval_time: 195m, alertname: MainstayNoticesGivenUp }
