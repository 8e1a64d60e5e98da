# promtool test rules alerts.test.yml
rule_files:
  - alerts.yml
evaluation_interval: 15s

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
          - exp_labels: { severity: critical, group: "0" }
            exp_annotations:
              summary: Group 0 has no leader, so its workflows stand still
              description: Most of its nodes are down, or do not reach each other. `mainstay cluster check` names them.
      - eval_time: 5m
        alertname: MainstayNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay, instance: "b:9233" }
            exp_annotations:
              summary: b:9233 does not answer
              description: Start it again, or look at why it ends. A cluster of three goes on with two nodes, and stops with one.

  - name: a workflow that the server fails on
    interval: 15s
    input_series:
      - series: mainstay_workflows_set_aside{instance="a:9233"}
        values: 0x8 1x32
      - series: mainstay_apply_failures_total{instance="a:9233"}
        values: 0x8 3x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayCommandsDiscarded
      - eval_time: 5m
        alertname: MainstayCommandsDiscarded
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 failed to apply a command and discarded it
              description: This is a bug in the server. Its log names the workflow and the reason; please report both.
      - eval_time: 5m
        alertname: MainstayWorkflowsSetAside
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "Workflows that are set aside because the server keeps failing on them: 1"
              description: "`mainstay cluster check` names them. Terminate them, or upgrade and run `mainstay workflow resume`."

  - name: a task queue without workers
    interval: 15s
    input_series:
      - series: approximate_backlog_age_seconds{namespace="default", taskqueue="orders", task_type="Workflow", instance="a:9233"}
        values: 0+15x80
    alert_rule_test:
      - eval_time: 5m
        alertname: MainstayNoWorkers
      - eval_time: 15m
        alertname: MainstayNoWorkers
        exp_alerts:
          - exp_labels: { severity: warning, namespace: default, taskqueue: orders, task_type: Workflow }
            exp_annotations:
              summary: Tasks of orders (default) wait for 15m 0s
              description: No worker takes them, or too few. Look at the workers of this task queue.

  - name: backups that stopped
    interval: 1h
    input_series:
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="a:9233"}
        values: 3600x80
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="b:9233"}
        values: 0x80
    alert_rule_test:
      - eval_time: 24h
        alertname: MainstayBackupOld
      - eval_time: 50h
        alertname: MainstayBackupOld
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The last backup is 2d 1h 0m 0s old
              description: Backups were made, and are not any more. `systemctl status mainstay-backup`, or the log of the last job, says why.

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
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The archive lacks what happened within the last 19m 0s
              description: "`mainstay backup status` says what is wrong with it."
