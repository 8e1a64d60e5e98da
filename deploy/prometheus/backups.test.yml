# promtool test rules backups.test.yml
rule_files:
  - alerts.yml
# These cases span days. Samples and evaluations coincide, or the series would be stale at each evaluation.
evaluation_interval: 1h

tests:
  - name: backups that stopped
    interval: 1h
    input_series:
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="a:9233"}
        values: 3600x52
      - series: mainstay_last_backup_timestamp_seconds{job="mainstay", instance="b:9233"}
        values: 0x52
    alert_rule_test:
      - eval_time: 24h
        alertname: MainstayBackupOld
      - eval_time: 51h
        alertname: MainstayBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay }
            exp_annotations:
              summary: The last backup is 2d 2h 0m 0s old
              description: Backups have stopped. Check `systemctl status mainstay-backup`, or the log of the last backup job.

  - name: a cluster that was never backed up, beside one with an archive and one with backups
    interval: 1h
    input_series:
      - { series: 'mainstay_last_backup_timestamp_seconds{job="mainstay/never", instance="a"}', values: 0x52 }
      - { series: 'mainstay_archive_timestamp_seconds{job="mainstay/never", instance="a"}', values: 0x52 }
      - { series: 'mainstay_last_backup_timestamp_seconds{job="mainstay/archived", instance="a"}', values: 0x52 }
      - { series: 'mainstay_archive_timestamp_seconds{job="mainstay/archived", instance="a"}', values: 1+3600x52 }
      - { series: 'mainstay_last_backup_timestamp_seconds{job="mainstay/nightly", instance="a"}', values: 1+3600x52 }
    alert_rule_test:
      - eval_time: 47h
        alertname: MainstayBackupMissing
      - eval_time: 49h
        alertname: MainstayBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: mainstay/never }
            exp_annotations:
              summary: There has never been a backup
              description: Run `mainstay backup start`, or schedule nightly backups. If you have, check `systemctl status mainstay-backup`, or the log of the last backup job.
