# Alerts for a server or a cluster whose job is called `mainstay`. Each says what to do.
groups:
  - name: mainstay
    rules:
      - alert: MainstayNodeDown
        expr: up{job="mainstay"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start it again, or look at why it ends. A cluster of three goes on with two nodes, and stops with one.

      - alert: MainstayNoLeader
        expr: max by (group) (mainstay_raft_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader, so its workflows stand still"
          description: Most of its nodes are down, or do not reach each other. `mainstay cluster check` names them.

      - alert: MainstayWorkflowsSetAside
        expr: sum(mainstay_workflows_set_aside) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Workflows that are set aside because the server keeps failing on them: {{ $value }}"
          description: "`mainstay cluster check` names them. Terminate them, or upgrade and run `mainstay workflow resume`."

      - alert: MainstayCommandsDiscarded
        expr: increase(mainstay_apply_failures_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} failed to apply a command and discarded it"
          description: This is a bug in the server. Its log names the workflow and the reason; please report both.

      - alert: MainstayErrors
        expr: sum(rate(service_errors{service_name="frontend"}[5m])) / sum(rate(service_requests{service_name="frontend"}[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of all calls fail because of the server"
          description: "`mainstay cluster check` and the log say why."

      - alert: MainstayDiskFillsUp
        expr: mainstay_disk_room_bytes / (mainstay_disk_room_bytes + mainstay_disk_used_bytes) < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has room for {{ $value | humanizePercentage }} of its data"
          description: Without room it refuses new work. Enlarge the disk, raise --disk-budget, or shorten the retention of namespaces.

      - alert: MainstayDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(mainstay_log_sync_latency_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to make a write durable"
          description: Every call waits for that. Give the server a disk of its own, with a fast fsync.

      - alert: MainstayWritesStopped
        expr: mainstay_rocksdb_write_stopped > 0 or mainstay_rocksdb_background_errors > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.store }} store of {{ $labels.instance }} takes no writes"
          description: Its disk is too slow, full or broken. The log names the error.

      - alert: MainstayNoWorkers
        expr: max by (namespace, taskqueue, task_type) (approximate_backlog_age_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tasks of {{ $labels.taskqueue }} ({{ $labels.namespace }}) wait for {{ $value | humanizeDuration }}"
          description: No worker takes them, or too few. Look at the workers of this task queue.

      - alert: MainstayCertificateExpires
        expr: mainstay_certificate_seconds_left < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "`mainstay certs create-node NAME --renew` makes a new one, which a running server takes up."

      - alert: MainstayBackupOld
        expr: (time() - (max(mainstay_last_backup_timestamp_seconds) > 0) > 2 * 86400) unless max(mainstay_archive_timestamp_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: Backups were made, and are not any more. `systemctl status mainstay-backup`, or the log of the last job, says why.

      - alert: MainstayArchiveBehind
        expr: time() - (max(mainstay_archive_timestamp_seconds) > 0) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The archive lacks what happened within the last {{ $value | humanizeDuration }}"
          description: "`mainstay backup status` says what is wrong with it."

      - alert: MainstayRestarts
        expr: changes(process_start_time_seconds{job="mainstay"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in a quarter of an hour"
          description: The last lines of its log before each start say why it ended.
