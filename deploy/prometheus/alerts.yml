# Critical alerts should page; warnings can wait until the next day. docs/operate/monitoring.md
# describes the metrics, and "localsnap doctor" diagnoses a cluster in more detail.
groups:
  - name: localsnap-nodes
    rules:
      - alert: LocalsnapDown
        expr: up{job=~"localsnap-.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} on {{ $labels.instance }} is unreachable'
          description: 'On that machine, run: systemctl start {{ $labels.job }}; journalctl -u "localsnap-*"'
      - alert: LocalsnapNoLeader
        expr: (sum(localsnap_raft_state{state="leader"}) or vector(0)) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The metadata servers have {{ $value }} leaders'
          description: Volumes cannot be created, opened or deleted without a leader. Start the servers that are down and check the network between them (API port + 10).
      - alert: LocalsnapElections
        expr: changes(localsnap_raft_term[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: The metadata leader changes frequently
          description: Check the network between the servers and their disk latency (localsnap_raft_write_duration_seconds).
      - alert: LocalsnapServerBehind
        expr: localsnap_raft_leader_silence_seconds > 5 or scalar(max(localsnap_raft_commit_index)) - localsnap_raft_applied_index > 5000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Metadata server {{ $labels.instance }} is not ready for failover
          description: It lags behind the leader or receives no heartbeats from it. Check its disk and network, then restart it.
      - alert: LocalsnapVersionsDiffer
        expr: count(count by (version) (localsnap_info)) > 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: 'The cluster runs {{ $value }} different versions'
          description: Finish the upgrade. localsnap doctor shows the version of each process.
      - alert: LocalsnapClockWrong
        expr: abs(localsnap_clock_seconds - timestamp(localsnap_clock_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}
          description: 'On that machine, run: timedatectl; systemctl enable --now systemd-timesyncd'
      - alert: LocalsnapCertificateEnds
        # Uses the last scraped value, because a process with an expired certificate cannot be
        # scraped.
        expr: last_over_time(localsnap_certificate_expiry_timestamp_seconds[7d]) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} (if negative, it has expired and peers reject it)
          description: 'Issue a new certificate; it takes effect without a restart. See: localsnap cert node --help'
      - alert: LocalsnapCertificateTrouble
        expr: localsnap_certificate_troubles > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has a certificate problem: {{ $labels.trouble }}'
          description: Revoked certificates may be accepted. Fix the file in the --tls directory.

  - name: localsnap-data
    rules:
      - alert: LocalsnapChunkserverAbsent
        expr: max(localsnap_chunkservers{state="absent"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} drives are down'
          description: Run localsnap drive list to identify them. Their data has one replica fewer; if another replica fails, I/O blocks.
      - alert: LocalsnapCopiesLacking
        expr: max(localsnap_copysets_degraded) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: Some data has been missing a replica for 30 minutes
          description: Run localsnap doctor to find the cause. Check that resync is progressing (localsnap_resync_received_bytes_total) and has enough free space.
      - alert: LocalsnapPoolBlocked
        expr: max by (pool, state) (localsnap_pool_health{state=~"unavailable|full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Pool {{ $labels.pool }} is {{ $labels.state }}
          description: Writes to its volumes wait or fail. Run localsnap doctor for the cause.
      - alert: LocalsnapDamageFound
        expr: increase(localsnap_damaged_blocks_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} has found corrupt blocks
          description: They are repaired from another replica. Check the disk (smartctl -a) and replace it (localsnap drive replace).
      - alert: LocalsnapDamageStays
        expr: increase(localsnap_repair_failures_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} cannot repair corrupt blocks
          description: No intact replica was available. Start all drives and check the log of this one.
      - alert: LocalsnapReplicasDiffer
        expr: localsnap_compared_chunks{result="differing"} > 0
        labels: {severity: critical}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} has chunks that differ from another replica
          description: Reads may return either version. Run localsnap doctor.
      - alert: LocalsnapScrubOverdue
        expr: time() - localsnap_scrub_started_timestamp_seconds > 21 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} started its last scrub {{ $value | humanizeDuration }} ago
          description: 'Scrubs run weekly. This one is slow or keeps being interrupted: journalctl -u "localsnap-*" | grep scrub'
      - alert: LocalsnapJobStuck
        expr: max by (kind) (localsnap_job_volumes) > 0 unless max by (kind) (increase(localsnap_job_chunks_total[30m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Background tasks ({{ $labels.kind }}) of {{ $value }} volumes make no progress'
          description: These tasks pause during a resync. If no resync is running, the leader's log shows why they are being retried.
      - alert: LocalsnapSchedulesLate
        expr: localsnap_schedules_late > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes have missed a scheduled snapshot'
          description: Run localsnap schedule list --late to see the volumes and the cause.
      - alert: LocalsnapBackupJobFailing
        expr: max by (name, state) (localsnap_backup_job_state{state=~"failed|missed"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Backup job {{ $labels.name }} has a {{ $labels.state }} run'
          description: Run localsnap doctor to see the cause.
      - alert: LocalsnapBackupsOverdue
        expr: sum(localsnap_backups_overdue) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes have a stale backup, or none'
          description: Run localsnap doctor to see the volumes. Check the jobs with localsnap backup job list.
      - alert: LocalsnapHandovers
        expr: localsnap_pair_handovers > 1000
        labels: {severity: critical}
        annotations:
          summary: Two machines have passed a volume back and forth {{ $value }} times
          description: A guest that runs on both destroys its file system. Run localsnap doctor to see the volume.
      - alert: LocalsnapPairOld
        expr: localsnap_pair_age_seconds > 86400
        labels: {severity: warning}
        annotations:
          summary: A volume has been open on two machines for {{ $value | humanizeDuration }}
          description: A migration has probably left a disk behind. Run localsnap doctor to see the volume.

  - name: localsnap-space
    rules:
      - alert: LocalsnapSpaceLow
        expr: localsnap_store_free_bytes < 0.1 * (localsnap_store_free_bytes + localsnap_store_used_bytes)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} has less than 10% free space
          description: Delete unused volumes and snapshots, or add a drive.
      - alert: LocalsnapSpaceEnds
        expr: predict_linear(localsnap_store_free_bytes[6h], 2 * 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Drive {{ or $labels.drive $labels.instance }} will be full within two days
          description: Delete unused volumes and snapshots, or add a drive.
      - alert: LocalsnapFull
        expr: max(localsnap_chunkservers{state="full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} drives are full'
          description: Writes continue on the other replicas, and eventually wait or fail. Run localsnap doctor, which names the volumes that use the space.

  - name: localsnap-service
    rules:
      - alert: LocalsnapAPIFails
        expr: sum(rate(localsnap_api_requests_total{code=~"-1|-4"}[5m])) > 0.01 * sum(rate(localsnap_api_requests_total[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanize }} API requests fail per second'
          description: 'On the metadata servers, run: journalctl -u "localsnap-*" | grep "api:"'
      - alert: LocalsnapAPISlow
        expr: histogram_quantile(0.99, sum by (le, action) (rate(localsnap_api_request_duration_seconds_bucket[5m]))) > 2.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 latency of {{ $labels.action }} is {{ $value | humanizeDuration }}'
          description: Check the load and disk latency of the metadata servers (localsnap_raft_write_duration_seconds).
      - alert: LocalsnapDiskSlow
        expr: histogram_quantile(0.99, rate(localsnap_journal_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 journal sync latency of drive {{ or $labels.drive $labels.instance }} is {{ $value | humanizeDuration }}
          description: 'Every write waits for this sync. Check for other load on the disk: iostat -x 1'
      - alert: LocalsnapGatewayStuck
        expr: localsnap_gateway_requests_in_flight > 0 and rate(localsnap_gateway_reads_total[1m]) + rate(localsnap_gateway_writes_total[1m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: I/O is stalled at gateway {{ $labels.instance }}
          description: 'Requests are waiting for drives. Run: localsnap doctor'
      - alert: LocalsnapGatewayAlone
        expr: localsnap_gateway_leader_connected == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Gateway {{ $labels.instance }} cannot reach the metadata leader
          description: Open volumes keep working, but no others can be opened. Check the network path to the metadata servers (API port + 20).
