# Alerting rules for a server or cluster that is scraped by a job named `mainstay`. Each description says what to do.
groups:
  - name: mainstay
    rules:
      - alert: MainstayNodeDown
        expr: up{job="mainstay"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: Restart it, or check its log for why it exits. A three-node cluster keeps serving with two nodes, but not with one.

      # The other rules need a node that reports. `vector(0)` covers service discovery that lists no node any more.
      - alert: MainstayAllNodesDown
        expr: (sum(up{job="mainstay"}) or vector(0)) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No Mainstay node can be scraped
          description: Start the nodes, or check their logs for why they exit. If they run, check the network and the API key that Prometheus sends.

      - alert: MainstayNoLeader
        expr: max by (group) (mainstay_raft_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader, so its workflows make no progress"
          description: The group has lost quorum, because most of its nodes are down or cannot reach each other. `mainstay cluster check` lists them.

      - alert: MainstayWritesLost
        expr: increase(mainstay_raft_divergences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found that acknowledged writes were lost"
          description: A node was started from an old copy of its data directory. Keep the directory of the node that has exited, since it has the lost writes. Its log says what to do.

      - alert: MainstayWorkflowsSetAside
        expr: sum(mainstay_workflows_set_aside) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Workflows set aside because the server keeps failing to process them: {{ $value }}"
          description: "`mainstay cluster check` lists them. Terminate them, or upgrade and run `mainstay workflow resume`."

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
          summary: "{{ $value | humanizePercentage }} of requests fail with a server-side error"
          description: Run `mainstay cluster check`, and check the server log.

      - alert: MainstayDiskFillsUp
        expr: mainstay_disk_room_bytes / (mainstay_disk_room_bytes + mainstay_disk_used_bytes) < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} of its disk space left"
          description: A node with a full disk rejects new work. Enlarge the disk, raise --disk-budget, or shorten the retention of namespaces.

      # A full disk, unless all other nodes are up and have room. Any two nodes may be the quorum of a shard with three replicas.
      - alert: MainstayDisksFull
        expr: count(mainstay_disk_room_bytes <= 0) unless count(mainstay_disk_room_bytes > 0) >= count(up{job="mainstay"}) - 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Too few nodes have disk space left, so shards reject new work. Full disks: {{ $value }}"
          description: Free space, enlarge the disks or raise --disk-budget, and start any node that is down. `mainstay cluster check` names the nodes.

      - alert: MainstayDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(mainstay_log_sync_latency_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a p99 fsync latency of {{ $value | humanizeDuration }}"
          description: Every write waits for an fsync. Give the server a dedicated low-latency disk.

      - alert: MainstayWritesStopped
        expr: mainstay_rocksdb_write_stopped > 0 or mainstay_rocksdb_background_errors > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.store }} store of {{ $labels.instance }} has stopped accepting writes"
          description: Its disk is too slow, full or failing. The server log has the error.

      - alert: MainstayNoWorkers
        expr: max by (namespace, taskqueue, task_type) (approximate_backlog_age_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tasks of {{ $labels.taskqueue }} ({{ $labels.namespace }}) have been waiting for {{ $value | humanizeDuration }}"
          description: The task queue has a backlog. Check that its workers are running, or add more.

      - alert: MainstayCertificateExpires
        expr: mainstay_certificate_seconds_left < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Renew it with `mainstay certs create-node NAME --renew`. The server reloads certificates without a restart.

      - alert: MainstayBackupOld
        expr: (time() - (max(mainstay_last_backup_timestamp_seconds) > 0) > 2 * 86400) unless max(mainstay_archive_timestamp_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: Backups have stopped. Check `systemctl status mainstay-backup`, or the log of the last backup job.

      - alert: MainstayArchiveBehind
        expr: time() - (max(mainstay_archive_timestamp_seconds) > 0) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Continuous backup is behind by {{ $value | humanizeDuration }}"
          description: "Run `mainstay backup status` to see why the archive is not being written."

      - alert: MainstayClockInDoubt
        expr: mainstay_retention_delay_seconds > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was off, or its clock is or was wrong"
          description: "Check its clock before histories are deleted early. `mainstay cluster check` has the details."

      - alert: MainstayRestarts
        expr: changes(process_start_time_seconds{job="mainstay"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          description: The last log lines before each restart show why it exited.
