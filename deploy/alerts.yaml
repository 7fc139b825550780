# Alert rules for Prometheus. docs/guides/upkeep.md has the scrape configuration, with the job names that they expect.
# Helm reads only files inside a chart, so deploy/helm/alerts.yaml is a copy of deploy/alerts.yaml.
groups:
  - name: conclave-dashboard
    rules:
      - alert: ConclaveDashboardDown
        expr: up{job=~"conclave-dashboard.*"} == 0 or absent(up{job=~"conclave-dashboard.*"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The dashboard is not scraped, so no finding can raise an alert.
          description: Check its process, the token, and that the target is among its allowed hosts.

      - alert: ConclaveStoreDown
        expr: conclave_store_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The store does not serve the dashboard at {{ $labels.instance }}.
          description: Run conclave doctor for the cause and the fix.

      - alert: ConclaveCriticalFinding
        expr: conclave_doctor_findings{severity="critical"} > 0 and on (job, instance) conclave_store_up == 1
        for: 2m
        annotations:
          summary: "{{ $labels.code }} in {{ $labels.area }}{{ with $labels.subject }}: {{ . }}{{ end }}"
          description: Work is not being done, or is about to stop. Run conclave doctor for the evidence and the fix.

      - alert: ConclaveWarningFinding
        expr: conclave_doctor_findings{severity="warning"} > 0
        for: 15m
        annotations:
          summary: "{{ $labels.code }} in {{ $labels.area }}{{ with $labels.subject }}: {{ . }}{{ end }}"
          description: Run conclave doctor for the evidence and the fix.

      - alert: ConclaveNotChecked
        expr: (conclave_doctor_area_checked == 0 or conclave_sample_ok == 0) and on (job, instance) conclave_store_up == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The dashboard cannot read {{ $labels.area }}{{ $labels.source }}, so faults there raise no alert.
          description: Run conclave doctor as the dashboard's user. It names a missing permission.

  # These need no dashboard.
  - name: conclave-server
    rules:
      - alert: ConclaveMemberDown
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: The member at {{ $labels.instance }} does not respond.
          description: Start it again before another one fails. conclave status shows the members.

      - alert: ConclaveMajorityDown
        expr: avg by (job) (up{job=~".*etcd.*"}) <= 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: At least half of the members of {{ $labels.job }} do not respond.
          description: Without a majority, the cluster takes no writes. Start the members again.

      # A target that discovery drops has no `up` at all. Unlike absent(), this is silent if no member was ever scraped.
      - alert: ConclaveMembersGone
        expr: max by (job) (max_over_time(up{job=~".*etcd.*"}[1d])) == 1 unless on (job) up{job=~".*etcd.*"}
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: All members of {{ $labels.job }} have vanished from the targets of Prometheus.
          description: Check their pods or machines. This alert ends after a day, even if they stay away.

      # A machine whose member does not run answers scrapes, but has no etcd_server_has_leader.
      - alert: ConclaveClusterNotServing
        expr: max by (job) (conclave_serve_state{state=~"serving|defragmenting"}) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No member of {{ $labels.job }} serves.
          description: conclave status shows the cause and the fix. If the data is lost, restore a backup.

      # With its backups lost too, conclave serve bootstraps an empty cluster, which looks healthy.
      - alert: ConclaveDataLost
        expr: >-
          max by (job) (etcd_debugging_mvcc_current_revision and on (job, instance) etcd_server_has_leader == 1)
          < max by (job) (max_over_time(etcd_debugging_mvcc_current_revision[1d] offset 2m))
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: The revision of {{ $labels.job }} has fallen, so the cluster has lost writes or has begun empty.
          description: Fencing tokens can repeat. Restore a backup, unless you meant to begin again. This alert ends within a day.

      - alert: ConclaveNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The member at {{ $labels.instance }} knows no leader.
          description: It is cut off, or the cluster has lost its majority. Run conclave doctor.

      - alert: ConclaveLeaderUnstable
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total[15m])) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The leader of {{ $labels.job }} keeps changing.
          description: Look for a slow disk, a busy CPU or a lossy network.

      - alert: ConclaveWritesFailing
        expr: rate(etcd_server_proposals_failed_total[2m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes through {{ $labels.instance }} keep timing out or getting lost.
          description: Run conclave doctor, and check the disk of the leader.

      - alert: ConclaveDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One in a hundred flushes at {{ $labels.instance }} takes more than 250 ms.
          description: Every write waits for a flush. Give the member a faster disk, or one of its own.

      - alert: ConclaveMemberBehind
        expr: conclave_disk_slow == 1 or conclave_apply_lag_seconds > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The member at {{ $labels.instance }} does not keep up.
          description: Its disk hangs or is slow, and one more failure may stop the cluster. Check the disk.

      - alert: ConclaveQuotaNear
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The member at {{ $labels.instance }} uses more than 80% of its quota.
          description: A full store refuses writes. Compact it, delete keys, or raise --quota-backend-bytes.

      - alert: ConclaveAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms) > 0
        labels: { severity: critical }
        annotations:
          summary: The cluster {{ $labels.job }} has the alarm {{ $labels.alarm_type }}, and refuses writes.
          description: Run conclave doctor for the fix.

      - alert: ConclaveMachineNotServing
        expr: conclave_serve_state{state="serving"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: conclave serve runs at {{ $labels.instance }}, but its member does not serve.
          description: conclave status shows what it waits for.

      - alert: ConclaveMachineUnreachable
        expr: conclave_serve_unreachable_machines > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The machine at {{ $labels.instance }} does not reach all others.
          description: conclave status shows which machines do not respond.

      - alert: ConclaveBackupFailing
        expr: max by (job) (conclave_serve_backup_failing > 0 or conclave_serve_backup_late > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The backups of {{ $labels.job }} fail or are late.
          description: conclave status shows the latest backup and the error.
