# Input for "promtool test rules": every alert fires for a failing cluster, and none for a
# healthy one.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="localsnap-server", instance="a"}', values: 0x250}
      - {series: 'localsnap_raft_state{state="leader"}', values: 0x250}
      - {series: localsnap_raft_term, values: 1+1x250}
      - {series: localsnap_raft_leader_silence_seconds, values: 10x250}
      - {series: 'localsnap_info{version="1.0"}', values: 1x250}
      - {series: 'localsnap_info{version="1.1"}', values: 1x250}
      - {series: localsnap_clock_seconds, values: 0x250}
      - {series: localsnap_certificate_expiry_timestamp_seconds, values: 86400x9} # expired, so no longer scraped
      - {series: 'localsnap_certificate_troubles{trouble="line 3"}', values: 1x250}
      - {series: 'localsnap_chunkservers{state="absent"}', values: 1x250}
      - {series: 'localsnap_chunkservers{state="full"}', values: 1x250}
      - {series: localsnap_copysets_degraded, values: 64x250}
      - {series: 'localsnap_pool_health{pool="ssd", state="full"}', values: 1x250}
      - {series: localsnap_damaged_blocks_total, values: 0+1x250}
      - {series: localsnap_repair_failures_total, values: 0+1x250}
      - {series: 'localsnap_compared_chunks{result="differing"}', values: 1x250}
      - {series: localsnap_scrub_started_timestamp_seconds, values: -9999999x250}
      - {series: localsnap_schedules_late, values: 1x250}
      - {series: localsnap_pair_handovers, values: 0+900x250}
      - {series: localsnap_pair_age_seconds, values: 80000+60x250}
      - {series: 'localsnap_backup_job_state{name="nightly",state="missed"}', values: 1x250}
      - {series: 'localsnap_backups_overdue{state="stale"}', values: 1x250}
      - {series: 'localsnap_job_volumes{kind="flatten"}', values: 1x250}
      - {series: 'localsnap_job_chunks_total{kind="flatten"}', values: 7x250}
      - {series: localsnap_store_free_bytes, values: 2000-1x250}
      - {series: localsnap_store_used_bytes, values: 1000000x250}
      - {series: 'localsnap_api_requests_total{action="Clone", code="-1"}', values: 0+1x250}
      - {series: 'localsnap_api_request_duration_seconds_bucket{action="Clone", le="2.5"}', values: 0x250}
      - {series: 'localsnap_api_request_duration_seconds_bucket{action="Clone", le="5"}', values: 0+1x250}
      - {series: 'localsnap_api_request_duration_seconds_bucket{action="Clone", le="+Inf"}', values: 0+1x250}
      - {series: 'localsnap_journal_sync_duration_seconds_bucket{le="0.131072"}', values: 0x250}
      - {series: 'localsnap_journal_sync_duration_seconds_bucket{le="0.262144"}', values: 0+9x250}
      - {series: 'localsnap_journal_sync_duration_seconds_bucket{le="+Inf"}', values: 0+9x250}
      - {series: localsnap_gateway_requests_in_flight, values: 1x250}
      - {series: localsnap_gateway_reads_total, values: 5x250}
      - {series: localsnap_gateway_writes_total, values: 5x250}
      - {series: localsnap_gateway_leader_connected, values: 0x250}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples:
          - {labels: '{alertname="LocalsnapAPIFails"}', value: 1}
          - {labels: '{alertname="LocalsnapAPISlow"}', value: 1}
          - {labels: '{alertname="LocalsnapCertificateEnds"}', value: 1}
          - {labels: '{alertname="LocalsnapCertificateTrouble"}', value: 1}
          - {labels: '{alertname="LocalsnapChunkserverAbsent"}', value: 1}
          - {labels: '{alertname="LocalsnapClockWrong"}', value: 1}
          - {labels: '{alertname="LocalsnapPoolBlocked"}', value: 1}
          - {labels: '{alertname="LocalsnapCopiesLacking"}', value: 1}
          - {labels: '{alertname="LocalsnapDamageFound"}', value: 1}
          - {labels: '{alertname="LocalsnapDamageStays"}', value: 1}
          - {labels: '{alertname="LocalsnapDiskSlow"}', value: 1}
          - {labels: '{alertname="LocalsnapDown"}', value: 1}
          - {labels: '{alertname="LocalsnapElections"}', value: 1}
          - {labels: '{alertname="LocalsnapFull"}', value: 1}
          - {labels: '{alertname="LocalsnapGatewayAlone"}', value: 1}
          - {labels: '{alertname="LocalsnapGatewayStuck"}', value: 1}
          - {labels: '{alertname="LocalsnapHandovers"}', value: 1}
          - {labels: '{alertname="LocalsnapPairOld"}', value: 1}
          - {labels: '{alertname="LocalsnapJobStuck"}', value: 1}
          - {labels: '{alertname="LocalsnapNoLeader"}', value: 1}
          - {labels: '{alertname="LocalsnapSchedulesLate"}', value: 1}
          - {labels: '{alertname="LocalsnapBackupJobFailing"}', value: 1}
          - {labels: '{alertname="LocalsnapBackupsOverdue"}', value: 1}
          - {labels: '{alertname="LocalsnapReplicasDiffer"}', value: 1}
          - {labels: '{alertname="LocalsnapScrubOverdue"}', value: 1}
          - {labels: '{alertname="LocalsnapServerBehind"}', value: 1}
          - {labels: '{alertname="LocalsnapSpaceEnds"}', value: 1}
          - {labels: '{alertname="LocalsnapSpaceLow"}', value: 1}
          - {labels: '{alertname="LocalsnapVersionsDiffer"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'up{job="localsnap-server", instance="a"}', values: 1x250}
      - {series: 'localsnap_raft_state{state="leader", instance="a"}', values: 1x250}
      - {series: 'localsnap_raft_state{state="leader", instance="b"}', values: 0x250}
      - {series: localsnap_raft_term, values: 4x250}
      - {series: localsnap_raft_leader_silence_seconds, values: 0x250}
      - {series: localsnap_raft_commit_index, values: 100+1000x250}
      - {series: localsnap_raft_applied_index, values: 90+1000x250}
      - {series: 'localsnap_info{version="1.0"}', values: 1x250}
      - {series: localsnap_clock_seconds, values: 0+60x250}
      - {series: localsnap_certificate_expiry_timestamp_seconds, values: 99999999x250}
      - {series: 'localsnap_chunkservers{state="absent"}', values: 0x250}
      - {series: 'localsnap_chunkservers{state="full"}', values: 0x250}
      - {series: localsnap_copysets_degraded, values: 0x250}
      - {series: 'localsnap_pool_health{pool="ssd", state="healthy"}', values: 1x250}
      - {series: 'localsnap_pool_health{pool="ssd", state="full"}', values: 0x250}
      - {series: localsnap_damaged_blocks_total, values: 7x250}
      - {series: localsnap_repair_failures_total, values: 7x250}
      - {series: localsnap_scrub_started_timestamp_seconds, values: 0x250}
      - {series: localsnap_schedules_late, values: 0x250}
      - {series: localsnap_pair_handovers, values: 12x250}
      - {series: localsnap_pair_age_seconds, values: 0+60x250}
      - {series: 'localsnap_backup_job_state{name="nightly",state="ok"}', values: 1x250}
      - {series: 'localsnap_backups_overdue{state="stale"}', values: 0x250}
      - {series: 'localsnap_job_volumes{kind="flatten"}', values: 1x250}
      - {series: 'localsnap_job_chunks_total{kind="flatten"}', values: 0+5x250}
      - {series: localsnap_store_free_bytes, values: 1000000x250}
      - {series: localsnap_store_used_bytes, values: 1000000x250}
      - {series: 'localsnap_api_requests_total{action="Clone", code="0"}', values: 0+60x250}
      - {series: 'localsnap_api_requests_total{action="Clone", code="-8"}', values: 0+60x250}
      - {series: 'localsnap_api_request_duration_seconds_bucket{action="Clone", le="0.1"}', values: 0+120x250}
      - {series: 'localsnap_api_request_duration_seconds_bucket{action="Clone", le="+Inf"}', values: 0+120x250}
      - {series: 'localsnap_journal_sync_duration_seconds_bucket{le="0.001024"}', values: 0+9x250}
      - {series: 'localsnap_journal_sync_duration_seconds_bucket{le="+Inf"}', values: 0+9x250}
      - {series: localsnap_gateway_requests_in_flight, values: 16x250}
      - {series: localsnap_gateway_reads_total, values: 0+5000x250}
      - {series: localsnap_gateway_writes_total, values: 5x250}
      - {series: localsnap_gateway_leader_connected, values: 1x250}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 4h
