# What to wake up for (severity: critical), and what to see to on the next day (warning). What each metric says is in docs/monitoring.md.
# "localsnap doctor" says more about the state that a cluster is in.
groups:
  - name: localsnap-nodes
    rules:
      - alert: LocalsnapDown
        expr: up{job=~"localsnap-.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} on {{ $labels.instance }} does not answer'
          description: 'There: systemctl start {{ $labels.job }}; journalctl -u {{ $labels.job }}'
      - alert: LocalsnapNoLeader
        expr: (sum(localsnap_raft_state{state="leader"}) or vector(0)) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} servers lead'
          description: Without a leader no volume can be made, opened or deleted. Start the servers that are down; see whether they reach each other (port + 10).
      - alert: LocalsnapElections
        expr: changes(localsnap_raft_term[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: The leader changes often
          description: Look at the network between the servers, and at their disks (localsnap_raft_write_duration_seconds).
      - alert: LocalsnapServerBehind
        expr: localsnap_raft_leader_silence_seconds > 5 or scalar(max(localsnap_raft_commit_index)) - localsnap_raft_applied_index > 5000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} can't take over
          description: It is behind, or does not hear the leader. Look at its disk and its network; restart it.
      - alert: LocalsnapVersionsDiffer
        expr: count(count by (version) (localsnap_info)) > 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} versions run'
          description: Finish the upgrade. localsnap doctor tells who has which.
      - alert: LocalsnapClockWrong
        expr: abs(localsnap_clock_seconds - timestamp(localsnap_clock_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is wrong by {{ $value | humanizeDuration }}
          description: 'There: timedatectl; systemctl enable --now systemd-timesyncd'
      - alert: LocalsnapCertificateEnds
        # Whose certificate has ended can't be asked any more.
        expr: last_over_time(localsnap_certificate_expiry_timestamp_seconds[7d]) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}; if that is negative, it has, and nobody talks to its holder
          description: 'Make another, which counts without a restart: localsnap cert node --help'
      - alert: LocalsnapCertificateTrouble
        expr: localsnap_certificate_troubles > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has trouble with its certificates: {{ $labels.trouble }}'
          description: Somebody may be let in whose certificate is revoked. Put the file right in the directory that --tls names.

  - name: localsnap-data
    rules:
      - alert: LocalsnapChunkserverAbsent
        expr: max(localsnap_chunkservers{state="absent"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} chunkservers are away'
          description: localsnap chunkserver list tells which. What they keep has a copy less; where one more fails, I/O waits.
      - alert: LocalsnapCopiesLacking
        expr: max(localsnap_copysets_degraded) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} copysets have lacked copies for half an hour'
          description: localsnap copyset list tells whose. Is anything being copied (localsnap_resync_received_bytes_total), and is there room for it?
      - alert: LocalsnapDamageFound
        expr: increase(localsnap_damaged_blocks_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: Chunkserver {{ $labels.instance }} has found damaged blocks
          description: They are put right from another copy. Look at the disk (smartctl -a), and replace it (localsnap chunkserver drain).
      - alert: LocalsnapDamageStays
        expr: increase(localsnap_repair_failures_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Chunkserver {{ $labels.instance }} can't put damaged blocks right
          description: No other copy could be had. Start all chunkservers, and look at the log of this one.
      - alert: LocalsnapScrubOverdue
        expr: time() - localsnap_scrub_started_timestamp_seconds > 21 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Chunkserver {{ $labels.instance }} began its last search for damage {{ $value | humanizeDuration }} ago
          description: 'There is one each week. It takes longer, or is interrupted: journalctl -u localsnap-chunkserver | grep "search for damage"'
      - alert: LocalsnapJobStuck
        expr: max by (kind) (localsnap_job_volumes) > 0 unless max by (kind) (increase(localsnap_job_chunks_total[30m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes wait to be worked on ({{ $labels.kind }})'
          description: That waits while copies are brought up to date. Else the leader's log says why it is tried again.
      - alert: LocalsnapSchedulesLate
        expr: localsnap_schedules_late > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes lack a scheduled snapshot'
          description: localsnap schedule list --late tells which, and why.

  - name: localsnap-space
    rules:
      - alert: LocalsnapSpaceLow
        expr: localsnap_store_free_bytes < 0.1 * (localsnap_store_free_bytes + localsnap_store_used_bytes)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Chunkserver {{ $labels.instance }} has less than a tenth of its room left
          description: Delete what nobody needs, or start another chunkserver.
      - alert: LocalsnapSpaceEnds
        expr: predict_linear(localsnap_store_free_bytes[6h], 2 * 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Chunkserver {{ $labels.instance }} will be full within two days
          description: Delete what nobody needs, or start another chunkserver.
      - alert: LocalsnapFull
        expr: max(localsnap_chunkservers{state="full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} chunkservers are full'
          description: Writes go on without them, and fail in the end. Delete what nobody needs, or start another chunkserver.

  - name: localsnap-service
    rules:
      - alert: LocalsnapAPIFails
        expr: sum(rate(localsnap_api_requests_total{code=~"-1|-4"}[5m])) > 0.01 * sum(rate(localsnap_api_requests_total[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanize }} requests to the API fail each second'
          description: 'On the servers: journalctl -u localsnap-server | grep "api:"'
      - alert: LocalsnapAPISlow
        expr: histogram_quantile(0.99, sum by (le, action) (rate(localsnap_api_request_duration_seconds_bucket[5m]))) > 2.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.action }} takes {{ $value | humanizeDuration }}'
          description: Look at the servers' disks (localsnap_raft_write_duration_seconds) and their load.
      - alert: LocalsnapDiskSlow
        expr: histogram_quantile(0.99, rate(localsnap_journal_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of chunkserver {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync
          description: 'Each write waits for it. Who else uses the disk? iostat -x 1'
      - alert: LocalsnapGatewayStuck
        expr: localsnap_gateway_requests_in_flight > 0 and rate(localsnap_gateway_reads_total[1m]) + rate(localsnap_gateway_writes_total[1m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Volumes at gateway {{ $labels.instance }} stand still
          description: 'Requests wait for chunkservers. What is wrong with them? localsnap doctor'
      - alert: LocalsnapGatewayAlone
        expr: localsnap_gateway_leader_connected == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Gateway {{ $labels.instance }} finds no leader
          description: Volumes that are open work; no other can be opened. Does it reach the servers (port + 20)?
