# Copied from deploy/prometheus by deploy/helm/render.py.
# Alerting rules for servers and clusters. Each is scraped by a job of its own.
# Each description says what to do. The chart replaces the matchers of `job` by its own.
groups:
  - name: mainstay
    rules:
      # The nodes: all targets of a job named `mainstay` or `mainstay/NAME`, and others that were nodes in the last day.
      - record: mainstay:up
        expr: up{job=~"mainstay(/.*)?"} or (up{job=~".*"} and on (job, instance) last_over_time(mainstay_cluster_epoch{job=~".*"}[1d]))

      # A pod that is Pending has no address, so it is no target.
      - alert: MainstayNodeMissing
        expr: max by (job) (mainstay_cluster_members{job=~".*"} - mainstay_cluster_members_alive{job=~".*"}) > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Members that the cluster cannot reach: {{ $value }}"
          description: "`mainstay cluster check` names them. On Kubernetes, look for pods that are Pending."

      - alert: MainstayNodeDown
        expr: mainstay:up{job=~".*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: Restart it, or check its log for why it exits. A three-node cluster keeps serving with two nodes, but not with one.

      # The other rules need a node that reports. `absent` covers service discovery that lists no node any more.
      - alert: MainstayAllNodesDown
        expr: sum by (job) (mainstay:up{job=~".*"}) == 0 or absent(mainstay:up{job=~".*"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No Mainstay node can be scraped
          description: Start the nodes, or check their logs for why they exit. If they run, check the network and the API key that Prometheus sends.

      # This needs no metric of the nodes, so it also fires if the survivor's are wrong or missing.
      - alert: MainstayMajorityDown
        expr: (sum by (job) (mainstay:up{job=~".*"}) > 0) <= count by (job) (mainstay:up{job=~".*"}) / 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "At least half of the nodes cannot be scraped. Nodes that can: {{ $value }}"
          description: Without a quorum, workflows make no progress. Start the nodes that are down, or check their logs for why they exit.

      - alert: MainstayNoLeader
        expr: max by (job, group) (mainstay_raft_has_leader{job=~".*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader, so its workflows make no progress"
          description: The group has lost quorum, because most of its nodes are down or cannot reach each other. `mainstay cluster check` lists them.

      - alert: MainstayWritesLost
        expr: max_over_time(mainstay_raft_divergences_total{job=~".*"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found that acknowledged writes were lost"
          description: A node was started from an old copy of its data directory. Keep the directory of the node that has exited, since it has the lost writes. Its log says what to do.

      - alert: MainstayAlarmRaised
        expr: mainstay_alarms{job=~".*"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has an alarm that nobody has cleared"
          description: Replicas have diverged, or a verdict waits for a dead node. `mainstay cluster check` says what to do, and how to clear the alarm.

      - alert: MainstayWorkflowsSetAside
        expr: sum by (job) (mainstay_workflows_set_aside{job=~".*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Workflows set aside because the server keeps failing to process them: {{ $value }}"
          description: "`mainstay cluster check` lists them. Terminate them, or upgrade and run `mainstay workflow resume`."

      - alert: MainstayCommandsDiscarded
        expr: increase(mainstay_apply_failures_total{job=~".*"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} failed to apply a command and discarded it"
          description: This is a bug in the server. Its log names the workflow and the reason; please report both.

      - alert: MainstayLeaderCacheWrong
        expr: increase(mainstay_leader_cache_mismatches_total{job=~".*"}[15m]) > 0 or increase(mainstay_messages_below_mark_total{job=~".*"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} had lost track of a task or a message, and has corrected that"
          description: This is a bug in the server. Work was delayed, and signals may have changed their order. Please report the error in its log.

      - alert: MainstayErrors
        expr: sum by (job) (rate(service_errors{job=~".*", service_name="frontend"}[5m]) and on (job, instance) mainstay:up{job=~".*"}) / sum by (job) (rate(service_requests{job=~".*", service_name="frontend"}[5m]) and on (job, instance) mainstay:up{job=~".*"}) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail with a server-side error"
          description: Run `mainstay cluster check`, and check the server log.

      - alert: MainstayDiskFillsUp
        expr: mainstay_disk_room_bytes{job=~".*"} / (mainstay_disk_room_bytes{job=~".*"} + mainstay_disk_used_bytes{job=~".*"}) < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} of its disk space left"
          description: A node with a full disk rejects new work. Enlarge the disk, raise --disk-budget, or shorten the retention of namespaces.

      # A full disk, unless all other nodes are up and have room. Any two nodes may be the quorum of a shard with three replicas.
      - alert: MainstayDisksFull
        expr: count by (job) (mainstay_disk_room_bytes{job=~".*"} <= 0) unless count by (job) (mainstay_disk_room_bytes{job=~".*"} > 0) >= count by (job) (mainstay:up{job=~".*"}) - 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Too few nodes have disk space left, so shards reject new work. Full disks: {{ $value }}"
          description: Free space, enlarge the disks or raise --disk-budget, and start any node that is down. `mainstay cluster check` names the nodes.

      - alert: MainstayDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(mainstay_log_sync_latency_seconds_bucket{job=~".*"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a p99 fsync latency of {{ $value | humanizeDuration }}"
          description: Every write waits for an fsync. Give the server a dedicated low-latency disk.

      - alert: MainstayWritesStopped
        expr: mainstay_rocksdb_write_stopped{job=~".*"} > 0 or delta(mainstay_rocksdb_background_errors{job=~".*"}[15m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.store }} store of {{ $labels.instance }} has stopped accepting writes"
          description: Its disk is too slow, full or failing. The server log has the error.

      - alert: MainstayNoWorkers
        expr: max by (job, namespace, taskqueue, task_type) (approximate_backlog_age_seconds{job=~".*"} and on (job, instance) mainstay:up{job=~".*"}) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tasks of {{ $labels.taskqueue }} ({{ $labels.namespace }}) have been waiting for {{ $value | humanizeDuration }}"
          description: The task queue has a backlog. Check that its workers are running, or add more.

      # A certificate with a short lifetime is renewed automatically, and is overdue only in the last tenth of it.
      - alert: MainstayCertificateExpires
        expr: mainstay_certificate_seconds_left{job=~".*"} < 14 * 86400 unless mainstay_certificate_seconds_left{job=~".*"} >= mainstay_certificate_lifetime_seconds{job=~".*"} / 10
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Renew it with `mainstay certs create-node NAME --renew`, or check why your issuer has not. The server reloads certificates without a restart.

      - alert: MainstayBackupOld
        expr: (time() - (max by (job) (mainstay_last_backup_timestamp_seconds{job=~".*"}) > 0) > 2 * 86400) unless max by (job) (mainstay_archive_timestamp_seconds{job=~".*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: Backups have stopped. Check `systemctl status mainstay-backup`, or the log of the last backup job.

      - alert: MainstayBackupMissing
        expr: max by (job) (mainstay_last_backup_timestamp_seconds{job=~".*"}) == 0 unless max by (job) (mainstay_archive_timestamp_seconds{job=~".*"}) > 0
        for: 2d
        labels: { severity: warning }
        annotations:
          summary: There has never been a backup
          description: Run `mainstay backup start`, or schedule nightly backups. If you have, check `systemctl status mainstay-backup`, or the log of the last backup job.

      - alert: MainstayArchiveBehind
        expr: time() - (max by (job) (mainstay_archive_timestamp_seconds{job=~".*"}) > 0) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Continuous backup is behind by {{ $value | humanizeDuration }}"
          description: "Run `mainstay backup status` to see why the archive is not being written."

      - alert: MainstayStandbyBehind
        expr: mainstay_standby_lag_seconds{job=~".*"} > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby is behind by {{ $value | humanizeDuration }}"
          description: "Run `mainstay standby status` to see why."

      - alert: MainstayClusterFenced
        expr: max by (job) (mainstay_cluster_fenced{job=~".*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The cluster is fenced, and runs no workflow
          description: "`mainstay cluster check` says whether a standby was promoted."

      - alert: MainstayArchivalBehind
        expr: max by (job) (mainstay_archival_lag_seconds{job=~".*"}) > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Expired workflows are not archived, so the disk grows
          description: "Run `mainstay archival status` to see why."

      - alert: MainstayNoticesBehind
        expr: max by (job, namespace) (mainstay_close_notices{job=~".*", state="late"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Close notices of {{ $labels.namespace }} that are overdue: {{ $value }}"
          description: "Their target does not accept them. Describe a run that `MainstayNotice = 'Pending'` lists to see why."

      # A node's series of a quiet namespace may begin above 0, which `increase` does not see.
      - alert: MainstayNoticesGivenUp
        expr: sum by (job, namespace) (increase(mainstay_close_notices_given_up_total{job=~".*"}[1h]) > 0 or (mainstay_close_notices_given_up_total{job=~".*"} unless last_over_time(mainstay_close_notices_given_up_total{job=~".*"}[1h] offset 1h))) > 0
        labels: { severity: warning }
        annotations:
          summary: "Close notices of {{ $labels.namespace }} were given up in the last hour"
          description: "Their target will not hear of these runs. `MainstayNotice = 'GivenUp'` lists them until they are deleted."

      - alert: MainstayClockInDoubt
        expr: mainstay_retention_delay_seconds{job=~".*"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was off, or its clock is or was wrong"
          description: "Check its clock before histories are deleted early. `mainstay cluster check` has the details."

      - alert: MainstayRestarts
        expr: changes(process_start_time_seconds{job=~".*"}[15m]) > 2 and on (job, instance) mainstay:up{job=~".*"}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          description: The last log lines before each restart show why it exited.
