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
              summary: "Workflows set aside because the server keeps failing to process them: 1"
              description: "`mainstay cluster check` lists them. Terminate them, or upgrade and run `mainstay workflow resume`."

  - name: a server whose clock jumped ahead
    interval: 15s
    input_series:
      - series: mainstay_retention_delay_seconds{instance="a:9233"}
        values: 0x8 172800+15x32
    alert_rule_test:
      - eval_time: 1m
        alertname: MainstayClockInDoubt
      - eval_time: 5m
        alertname: MainstayClockInDoubt
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9233" }
            exp_annotations:
              summary: a:9233 was off, or its clock is or was wrong
              description: "Check its clock before histories are deleted early. `mainstay cluster check` has the details."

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
              summary: Tasks of orders (default) have been waiting for 15m 0s
              description: The task queue has a backlog. Check that its workers are running, or add more.

  - name: backups that stopped
    # Samples must be less than five minutes apart, or the series is stale between them and the alert never fires.
    interval: 4m
    input_series:
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="a:9233"}
        values: 3600x800
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="b:9233"}
        values: 0x800
    alert_rule_test:
      - eval_time: 24h
        alertname: MainstayBackupOld
      - eval_time: 50h
        alertname: MainstayBackupOld
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The last backup is 2d 1h 0m 0s old
              description: Backups have stopped. Check `systemctl status mainstay-backup`, or the log of the last backup job.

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
              summary: Continuous backup is behind by 19m 0s
              description: "Run `mainstay backup status` to see why the archive is not being written."
