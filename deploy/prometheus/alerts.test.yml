# promtool test rules alerts.test.yml
rule_files:
  - alerts.yml
evaluation_interval: 1m

tests:
  - name: a cluster that lost most of its nodes
    interval: 15s
    input_series:
      - series: up{job="mainstay", instance="a:9233"}
        values: 1x40
      - series: up{job="mainstay", instance="b:9233"}
        values: 1x8 0x32
      - series: mainstay_raft_has_leader{job="mainstay", instance="a:9233", group="0"}
        values: 1x8 0x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayNoLeader
      - eval_time: 5m
        alertname: MainstayNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay, group: "0" }
            exp_annotations:
              summary: Group 0 has no leader, so its workflows make no progress
              description: The group has lost quorum, because most of its nodes are down or cannot reach each other. `mainstay cluster check` lists them.
      - eval_time: 5m
        alertname: MainstayNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: "b:9233" }
            exp_annotations:
              summary: b:9233 is down
              description: Restart it, or check its log for why it exits. A three-node cluster keeps serving with two nodes, but not with one.

  - name: a workflow that the server fails on
    interval: 15s
    input_series:
      - series: mainstay_workflows_set_aside{job="mainstay", instance="a:9233"}
        values: 0x8 1x32
      - series: mainstay_apply_failures_total{job="mainstay", instance="a:9233"}
        values: 0x8 3x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayCommandsDiscarded
      - eval_time: 5m
        alertname: MainstayCommandsDiscarded
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 failed to apply a command and discarded it
              description: This is a bug in the server. Its log names the workflow and the reason; please report both.
      - eval_time: 5m
        alertname: MainstayWorkflowsSetAside
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay }
            exp_annotations:
              summary: "Workflows set aside because the server keeps failing to process them: 1"
              description: "`mainstay cluster check` lists them. Terminate them, or upgrade and run `mainstay workflow resume`."

  - name: an alarm fires until it is cleared
    interval: 15s
    input_series:
      - series: mainstay_alarms{job="mainstay", instance="a:9233"}
        values: 0x8 1x16 0x16
    alert_rule_test:
      - eval_time: 5m
        alertname: MainstayAlarmRaised
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 has an alarm that nobody has cleared
              description: Replicas have diverged, or a verdict waits for a dead node. `mainstay cluster check` says what to do, and how to clear the alarm.
      - eval_time: 9m
        alertname: MainstayAlarmRaised

  - name: leaders that correct their caches
    interval: 15s
    input_series:
      - series: mainstay_leader_cache_mismatches_total{job="mainstay", instance="a:9233"}
        values: 0x8 1x32
      - series: mainstay_messages_below_mark_total{job="mainstay", instance="b:9233"}
        values: 0x8 2x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayLeaderCacheWrong
      - eval_time: 5m
        alertname: MainstayLeaderCacheWrong
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 had lost track of a task or a message, and has corrected that
              description: This is a bug in the server. Work was delayed, and signals may have changed their order. Please report the error in its log.
          - exp_labels: { severity: warning, job: mainstay, instance: "b:9233" }
            exp_annotations:
              summary: b:9233 had lost track of a task or a message, and has corrected that
              description: This is a bug in the server. Work was delayed, and signals may have changed their order. Please report the error in its log.

  - name: a server whose clock jumped ahead
    interval: 15s
    input_series:
      - series: mainstay_retention_delay_seconds{job="mainstay", instance="a:9233"}
        values: 0x8 172800+15x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayClockInDoubt
      - eval_time: 5m
        alertname: MainstayClockInDoubt
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 was off, or its clock is or was wrong
              description: "Check its clock before histories are deleted early. `mainstay cluster check` has the details."

  - name: a task queue without workers
    interval: 15s
    input_series:
      - series: up{job="mainstay", instance="a:9233"}
        values: 1x80
      - series: approximate_backlog_age_seconds{job="mainstay", namespace="default", taskqueue="orders", task_type="Workflow", instance="a:9233"}
        values: 0+15x80
    alert_rule_test:
      - eval_time: 5m
        alertname: MainstayNoWorkers
      - eval_time: 15m
        alertname: MainstayNoWorkers
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, namespace: default, taskqueue: orders, task_type: Workflow }
            exp_annotations:
              summary: Tasks of orders (default) have been waiting for 15m 0s
              description: The task queue has a backlog. Check that its workers are running, or add more.

  - name: an archive that stopped
    interval: 1m
    input_series:
      - series: mainstay_archive_timestamp_seconds{job="mainstay", instance="a:9233"}
        values: 60x60
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="a:9233"}
        values: 60x60
    alert_rule_test:
      - eval_time: 10m
        alertname: MainstayArchiveBehind
      - eval_time: 20m
        alertname: MainstayArchiveBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay }
            exp_annotations:
              summary: Continuous backup is behind by 19m 0s
              description: "Run `mainstay backup status` to see why the archive is not being written."

  - name: a healthy cluster does not hide one that has stopped
    interval: 15s
    input_series:
      - { series: 'up{job="mainstay/good", instance="a"}', values: 1x40 }
      - { series: 'up{job="mainstay/good", instance="b"}', values: 1x40 }
      - { series: 'up{job="mainstay/good", instance="c"}', values: 0x40 }
      - { series: 'up{job="mainstay/half", instance="a"}', values: 1x40 }
      - { series: 'up{job="mainstay/half", instance="b"}', values: 0x40 }
      - { series: 'up{job="mainstay/half", instance="c"}', values: 0x40 }
      - { series: 'up{job="mainstay/gone", instance="a"}', values: 0x40 }
      - { series: 'up{job="mainstay-workers", instance="a"}', values: 0x40 }
      - { series: 'mainstay_raft_has_leader{job="mainstay/good", instance="a", group="0"}', values: 1x40 }
      - { series: 'mainstay_raft_has_leader{job="mainstay/half", instance="a", group="0"}', values: 0x40 }
    alert_rule_test:
      - eval_time: 5m
        alertname: MainstayMajorityDown
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay/half }
            exp_annotations:
              summary: "At least half of the nodes cannot be scraped. Nodes that can: 1"
              description: Without a quorum, workflows make no progress. Start the nodes that are down, or check their logs for why they exit.
      - eval_time: 5m
        alertname: MainstayAllNodesDown
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay/gone }
            exp_annotations: &all-down
              summary: No Mainstay node can be scraped
              description: Start the nodes, or check their logs for why they exit. If they run, check the network and the API key that Prometheus sends.
      - eval_time: 5m
        alertname: MainstayNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: mainstay/half, group: "0" }
            exp_annotations:
              summary: Group 0 has no leader, so its workflows make no progress
              description: The group has lost quorum, because most of its nodes are down or cannot reach each other. `mainstay cluster check` lists them.

  - name: service discovery that lists no node
    interval: 15s
    alert_rule_test:
      - eval_time: 5m
        alertname: MainstayAllNodesDown
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: *all-down

  - name: certificates of a day and of a year, and one on a node that reports no lifetime
    interval: 1m
    input_series:
      - { series: 'mainstay_certificate_lifetime_seconds{job="mainstay", instance="day", certificate="node"}', values: 86400 }
      - { series: 'mainstay_certificate_seconds_left{job="mainstay", instance="day", certificate="node"}', values: 28800 7200 }
      - { series: 'mainstay_certificate_lifetime_seconds{job="mainstay", instance="year", certificate="node"}', values: 31536000 }
      - { series: 'mainstay_certificate_seconds_left{job="mainstay", instance="year", certificate="node"}', values: 1296000 864000 }
      - { series: 'mainstay_certificate_seconds_left{job="mainstay", instance="older", certificate="node"}', values: 1296000 864000 }
    alert_rule_test:
      - eval_time: 0s
        alertname: MainstayCertificateExpires
      - eval_time: 1m
        alertname: MainstayCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: day, certificate: node }
            exp_annotations:
              summary: The certificate node of day expires in 2h 0m 0s
              description: Renew it with `mainstay certs create-node NAME --renew`, or check why your issuer has not. The server reloads certificates without a restart.
          - exp_labels: { severity: warning, job: mainstay, instance: year, certificate: node }
            exp_annotations:
              summary: The certificate node of year expires in 10d 0h 0m 0s
              description: Renew it with `mainstay certs create-node NAME --renew`, or check why your issuer has not. The server reloads certificates without a restart.
          - exp_labels: { severity: warning, job: mainstay, instance: older, certificate: node }
            exp_annotations:
              summary: The certificate node of older expires in 10d 0h 0m 0s
              description: Renew it with `mainstay certs create-node NAME --renew`, or check why your issuer has not. The server reloads certificates without a restart.

  - name: a pod that is Pending, in a job of another name
    interval: 1m
    input_series:
      - { series: 'up{job="flows", instance="a"}', values: 1x40 }
      - { series: 'up{job="flows", instance="no-node"}', values: 0x40 }
      - { series: 'mainstay_cluster_epoch{job="flows", instance="a"}', values: 1x40 }
      - { series: 'mainstay_cluster_members{job="flows", instance="a"}', values: 3x40 }
      - { series: 'mainstay_cluster_members_alive{job="flows", instance="a"}', values: 3 2x39 }
    alert_rule_test:
      - { eval_time: 5m, alertname: MainstayAllNodesDown }
      - { eval_time: 5m, alertname: MainstayNodeDown }
      - eval_time: 5m
        alertname: MainstayNodeMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: flows }
            exp_annotations:
              summary: "Members that the cluster cannot reach: 1"
              description: "`mainstay cluster check` names them. On Kubernetes, look for pods that are Pending."

  - name: lost writes before the first scrape, and a store that has recovered
    interval: 1m
    input_series:
      - { series: 'mainstay_raft_divergences_total{job="mainstay", instance="a"}', values: 1x40 }
      - { series: 'mainstay_rocksdb_background_errors{job="mainstay", instance="a"}', values: 0 1x39 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'count(ALERTS{alertname=~"MainstayWrites.*"})', exp_samples: [{ value: 2 }] }
      - { eval_time: 30m, expr: 'count(ALERTS{alertname="MainstayWritesStopped"})' }
