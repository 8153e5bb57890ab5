# Unit tests for the alert rules. Run them with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: no metrics arrive
    interval: 15s
    input_series: []
    alert_rule_test:
      - { eval_time: 1m, alertname: QuorateUnwatched, exp_alerts: [] }
      - eval_time: 3m
        alertname: QuorateUnwatched
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: Prometheus receives no metrics from Quorate }

  - name: one machine refuses the token, and so does all of a new cluster
    interval: 1m
    input_series:
      - { series: 'up{job="old", instance="db1:7400"}', values: "1x15" }
      - { series: 'quorate_writer_up{job="old", instance="db1:7400"}', values: "1x15" }
      - { series: 'up{job="old", instance="db2:7400"}', values: "0x15" }
      - { series: 'up{job="new", instance="db4:7400"}', values: "0x15" }
      - { series: 'up{job="new", instance="db5:7400"}', values: "0x15" }
      - { series: 'up{job="other", instance="db1:9100"}', values: "0x15" }
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="QuorateUnwatched", job="new"}', value: 1 }
          - { labels: '{alertname="QuorateScrapeFails", job="old", instance="db2:7400"}', value: 1 }

  - name: a zone is lost, then another node, then the writer
    interval: 15s
    input_series:
      - { series: 'quorate_node_up{node="a1"}', values: "1x80" }
      - { series: 'quorate_node_up{node="a2"}', values: "1x80" }
      - { series: 'quorate_node_up{node="b1"}', values: "1x80" }
      - { series: 'quorate_node_up{node="b2"}', values: "1x40 0x40" }
      - { series: 'quorate_node_up{node="c1"}', values: "1 0x79" }
      - { series: 'quorate_node_up{node="c2"}', values: "1 0x79" }
      - { series: quorate_writer_takes_writes, values: "1x40 0x40" }
      - { series: quorate_writer_up, values: "1x60 0x20" }
    alert_rule_test:
      - { eval_time: 9m, alertname: QuorateWritesWait, exp_alerts: [] }
      - eval_time: 3m
        alertname: QuorateNoMargin
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "4 storage nodes are up, and writes need four" }
      - eval_time: 6m
        alertname: QuorateNodeDown
        exp_alerts:
          - exp_labels: { severity: ticket, node: c1 }
            exp_annotations: { summary: Node c1 is not responding }
          - exp_labels: { severity: ticket, node: c2 }
            exp_annotations: { summary: Node c2 is not responding }
      - eval_time: 11m
        alertname: QuorateWritesWait
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "Writes are blocked because the writer has no write quorum" }
      - { eval_time: 11m, alertname: QuorateNoWriter, exp_alerts: [] }
      - eval_time: 16m
        alertname: QuorateNoWriter
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations: { summary: "The volume has no active writer" }

  - name: a short failover, a primary that stays down, then a volume without a quorum
    interval: 15s
    input_series:
      - { series: 'quorate_postgres_primary_up', values: "1x7 0 1x10 0x40" }
      - { series: 'quorate_writer_takes_writes', values: "1x39 0x20" }
    alert_rule_test:
      - { eval_time: 2m15s, alertname: QuoratePrimaryDown, exp_alerts: [] }
      - eval_time: 6m
        alertname: QuoratePrimaryDown
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: The PostgreSQL primary does not serve clients
      - { eval_time: 11m, alertname: QuoratePrimaryDown, exp_alerts: [] }
      - { eval_time: 11m, alertname: QuoratePrimaryCrashLooping, exp_alerts: [] }

  - name: crash loops, between scrapes and with visible outages
    interval: 1m
    input_series:
      - { series: 'quorate_postgres_primary_up{job="up"}', values: "1x30" }
      - { series: 'quorate_postgres_last_failover_time_seconds{job="up"}', values: "0 0 200 200 300 300 400x24" }
      - { series: 'quorate_postgres_primary_up{job="remote"}', values: "1 0 1 0 1 0 1x24" }
    alert_rule_test:
      - { eval_time: 5m, alertname: QuoratePrimaryCrashLooping, exp_alerts: [] }
      - eval_time: 7m
        alertname: QuoratePrimaryCrashLooping
        exp_alerts:
          - exp_labels: { severity: page, job: up }
            exp_annotations:
              summary: The PostgreSQL primary has restarted or failed three times in 15 minutes
          - exp_labels: { severity: page, job: remote }
            exp_annotations:
              summary: The PostgreSQL primary has restarted or failed three times in 15 minutes
      - { eval_time: 25m, alertname: QuoratePrimaryCrashLooping, exp_alerts: [] }

  - name: switchovers are no crashes
    interval: 1m
    input_series:
      - { series: quorate_postgres_primary_up, values: "1x20" }
      - { series: quorate_postgres_primary_start_time_seconds, values: "100+60x20" }
      - { series: quorate_postgres_last_failover_time_seconds, values: "50x20" }
      - { series: quorate_writer_epoch, values: "1+1x20" }
    alert_rule_test:
      - { eval_time: 20m, alertname: QuoratePrimaryCrashLooping, exp_alerts: [] }
      - { eval_time: 20m, alertname: QuorateWritersCompete, exp_alerts: [] }

  - name: connections, locks, transactions and slots
    interval: 1m
    input_series:
      - { series: quorate_writer_up, values: "1x60" }
      - { series: 'quorate_postgres_connections{server="primary"}', values: "90x20 91x40" }
      - { series: 'quorate_postgres_max_connections{server="primary"}', values: "100x60" }
      - { series: 'quorate_postgres_blocked_connections{server="primary"}', values: "2x60" }
      - { series: 'quorate_postgres_oldest_transaction_seconds{server="primary"}', values: "1x20 30000x40" }
      - { series: quorate_postgres_transaction_id_age, values: "200000000x20 1600000000x40" }
      - { series: quorate_postgres_slot_wal_bytes, values: "1000000000x20 5000000000x40" }
    promql_expr_test:
      - { expr: 'ALERTS{alertname!="QuorateUnwatched"}', eval_time: 19m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname!="QuorateUnwatched"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuorateConnectionsFillUp"}', value: 1 }
          - { labels: '{alertname="QuorateSessionsBlocked"}', value: 1 }
          - { labels: '{alertname="QuorateTransactionOld"}', value: 1 }
          - { labels: '{alertname="QuorateWraparoundNear"}', value: 1 }
          - { labels: '{alertname="QuorateSlotHoldsWal"}', value: 1 }

  - name: pauses are neither crashes nor stalled replicas
    interval: 1m
    input_series:
      - { series: quorate_postgres_primary_up, values: "1x12" }
      - { series: quorate_postgres_primary_start_time_seconds, values: "100 _ 200 _ 300 _ 400 _x6" }
      - { series: quorate_postgres_primary_pauses, values: "0 1 1 2 2 3 3 4x5" }
      - { series: 'quorate_postgres_primary_state{state="paused"}', values: "0 1 0 1 0 1 0 1x5" }
      - { series: 'quorate_postgres_replica_up{replica="reader1"}', values: "1x12" }
      - { series: 'quorate_postgres_replica_streaming{replica="reader1"}', values: "1 0 1 0 1 0 1 0x5" }
    alert_rule_test:
      - { eval_time: 11m, alertname: QuoratePrimaryCrashLooping, exp_alerts: [] }
      - { eval_time: 11m, alertname: QuorateReplicaNotStreaming, exp_alerts: [] }

  - name: the primary runs out of connection slots
    interval: 1m
    input_series:
      - { series: 'quorate_postgres_primary_state{state="saturated"}', values: "0 0 1x5" }
      - { series: 'quorate_postgres_primary_state{state="up"}', values: "1 1 0x5" }
    alert_rule_test:
      - { eval_time: 3m, alertname: QuoratePrimarySaturated, exp_alerts: [] }
      - eval_time: 5m
        alertname: QuoratePrimarySaturated
        exp_alerts:
          - exp_labels: { severity: page, state: saturated }
            exp_annotations:
              summary: The PostgreSQL primary has no free connection slot

  - name: replicas are down, disconnected and behind, then the primary is down
    interval: 1m
    input_series:
      - { series: 'quorate_postgres_primary_up', values: "1x5 0x5" }
      - { series: 'quorate_postgres_replica_up{replica="reader1"}', values: "0x10" }
      - { series: 'quorate_postgres_replica_streaming{replica="reader1"}', values: "0x10" }
      - { series: 'quorate_postgres_replica_up{replica="reader2"}', values: "1x10" }
      - { series: 'quorate_postgres_replica_streaming{replica="reader2"}', values: "0x10" }
      - { series: 'quorate_postgres_replica_lag_seconds{replica="reader3"}', values: "0+60x10" }
      - { series: 'quorate_postgres_replica_lag_bytes{replica="reader4"}', values: "200000000x10" }
      - { series: 'quorate_postgres_replica_lag_seconds{replica="reader5"}', values: "0 45 0x8" }
    alert_rule_test:
      - { eval_time: 1m, alertname: QuorateReplicaDown, exp_alerts: [] }
      - eval_time: 4m
        alertname: QuorateReplicaDown
        exp_alerts:
          - exp_labels: { severity: ticket, replica: reader1 }
            exp_annotations:
              summary: Read replica reader1 does not serve clients
      - eval_time: 4m
        alertname: QuorateReplicaNotStreaming
        exp_alerts:
          - exp_labels: { severity: ticket, replica: reader2 }
            exp_annotations:
              summary: Read replica reader2 is not replaying WAL and serves stale data
      - eval_time: 4m
        alertname: QuorateReplicaLagging
        exp_alerts:
          - exp_labels: { severity: ticket, replica: reader3 }
            exp_annotations:
              summary: Read replica reader3 is more than 30 seconds or 128 MiB behind
          - exp_labels: { severity: ticket, replica: reader4 }
            exp_annotations:
              summary: Read replica reader4 is more than 30 seconds or 128 MiB behind
      - { eval_time: 9m, alertname: QuorateReplicaDown, exp_alerts: [] }
      - { eval_time: 9m, alertname: QuorateReplicaNotStreaming, exp_alerts: [] }

  - name: only a full backtrack window can be too short
    interval: 1m
    input_series:
      - { series: 'quorate_backtrack_window_lsns{job="busy"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_lsns{job="busy"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_seconds{job="busy"}', values: "240x30" }
      - { series: 'quorate_backtrack_window_lsns{job="new"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_lsns{job="new"}', values: "5000x30" }
      - { series: 'quorate_backtrack_available_seconds{job="new"}', values: "240x30" }
      - { series: 'quorate_backtrack_window_lsns{job="long"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_lsns{job="long"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_seconds{job="long"}', values: "7200x30" }
      - { series: 'quorate_writer_vdl{job="long"}', values: "0+60000x30" }
      - { series: 'quorate_backtrack_window_lsns{job="remote-busy"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_lsns{job="remote-busy"}', values: "262144x30" }
      - { series: 'quorate_writer_vdl{job="remote-busy"}', values: "0+60000x30" }
      - { series: 'quorate_backtrack_window_lsns{job="remote-idle"}', values: "262144x30" }
      - { series: 'quorate_backtrack_available_lsns{job="remote-idle"}', values: "262144x30" }
      - { series: 'quorate_writer_vdl{job="remote-idle"}', values: "500000x30" }
    alert_rule_test:
      - { eval_time: 10m, alertname: QuorateBacktrackWindowShort, exp_alerts: [] }
      - eval_time: 20m
        alertname: QuorateBacktrackWindowShort
        exp_alerts:
          - exp_labels: { severity: ticket, job: busy }
            exp_annotations:
              summary: The backtrack window is shorter than ten minutes
          - exp_labels: { severity: ticket, job: remote-busy }
            exp_annotations:
              summary: The backtrack window is shorter than ten minutes

  - name: a backup falls behind, fails while it is idle, or recovers in time
    interval: 1m
    input_series:
      - { series: 'quorate_backup_lag_seconds{job="behind", instance="a"}', values: "0+60x90" }
      - { series: 'quorate_backup_lag_seconds{job="behind", instance="b"}', values: "0+60x90" }
      - { series: 'quorate_backup_up{job="behind", instance="a"}', values: "0x90" }
      - { series: 'quorate_backup_lag_seconds{job="idle"}', values: "0x90" }
      - { series: 'quorate_backup_up{job="idle"}', values: "0x90" }
      - { series: 'quorate_backup_lag_seconds{job="brief"}', values: "0+60x4 1x85" }
      - { series: 'quorate_backup_retention_up{job="brief"}', values: "0x90" }
      - { series: 'quorate_backtrack_shortened{job="local"}', values: "1x90" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", alertname=~"QuorateBack.*"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuorateBackupBehind", job="behind"}', value: 1 }
          - { labels: '{alertname="QuorateBackupBehind", job="idle"}', value: 1 }
          - { labels: '{alertname="QuorateBackupRetentionFails", job="brief"}', value: 1 }
          - { labels: '{alertname="QuorateBacktrackShortened", job="local"}', value: 1 }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorateBackupBehind, exp_alerts: [] }

  - name: a region is down, down with a bound, slow, or synchronous and healthy
    interval: 1m
    input_series:
      - { series: 'quorate_region_streaming{region="down", instance="a"}', values: "0x10" }
      - { series: 'quorate_region_streaming{region="down", instance="b"}', values: "0x10" }
      - { series: 'quorate_region_blocking{region="down", instance="a"}', values: "0x10" }
      - { series: 'quorate_region_streaming{region="bound"}', values: "0x10" }
      - { series: 'quorate_region_blocking{region="bound"}', values: "1x10" }
      - { series: 'quorate_region_streaming{region="slow"}', values: "1x10" }
      - { series: 'quorate_region_lag_seconds{region="slow"}', values: "90x10" }
      - { series: 'quorate_region_streaming{region="healthy"}', values: "1x10" }
      - { series: 'quorate_region_blocking{region="healthy"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, region) (ALERTS{alertstate="firing", region!=""})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="QuorateRegionBehind", region="down"}', value: 1 }
          - { labels: '{alertname="QuorateRegionBehind", region="slow"}', value: 1 }
          - { labels: '{alertname="QuorateRegionBlocksCommits", region="bound"}', value: 1 }

  - name: a disk is full for a minute
    interval: 15s
    input_series:
      - { series: 'quorate_node_disk_full{node="a1"}', values: "0x20 1x4 0x20" }
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorateDiskFull, exp_alerts: [] }
      - eval_time: 6m
        alertname: QuorateDiskFull
        exp_alerts:
          - exp_labels: { severity: page, node: a1 }
            exp_annotations:
              summary: Node a1 refuses writes because its disk is full
      - { eval_time: 7m, alertname: QuorateDiskFull, exp_alerts: [] }

  - name: a disk fills up, and is enlarged
    interval: 1m
    input_series:
      - { series: 'quorate_node_disk_free_bytes{node="a1"}', values: "20x10 10x10 110x10" }
      - { series: 'quorate_node_disk_size_bytes{node="a1"}', values: "100x21 200x10" }
    alert_rule_test:
      - { eval_time: 10m, alertname: QuorateDiskFillsUp, exp_alerts: [] }
      - eval_time: 20m
        alertname: QuorateDiskFillsUp
        exp_alerts:
          - exp_labels: { severity: ticket, node: a1 }
            exp_annotations:
              summary: The disk of node a1 has less than 15% free
      - { eval_time: 25m, alertname: QuorateDiskFillsUp, exp_alerts: [] }

  - name: a repair makes progress, then stalls
    interval: 1m
    input_series:
      - { series: 'quorate_repair_scl{group="0", old="F#0", new="G#1"}', values: "0+100x20 2000x60" }
      - { series: 'quorate_repair_target{group="0", old="F#0", new="G#1"}', values: "5000x80" }
    alert_rule_test:
      - { eval_time: 20m, alertname: QuorateRepairStands, exp_alerts: [] }
      - eval_time: 60m
        alertname: QuorateRepairStands
        exp_alerts:
          - exp_labels: { severity: ticket, group: "0", old: "F#0", new: "G#1" }
            exp_annotations: { summary: "The replacement of F#0 by G#1 has stalled" }

  - name: commits are slow, and a disk has a backlog
    interval: 1m
    input_series:
      - { series: 'quorate_writer_commit_seconds_bucket{le="0.262144"}', values: "0+10x30" }
      - { series: 'quorate_writer_commit_seconds_bucket{le="0.524288"}', values: "0+100x30" }
      - { series: 'quorate_writer_commit_seconds_bucket{le="+Inf"}', values: "0+100x30" }
      - { series: 'quorate_node_waiting_bytes{node="a1"}', values: "9000000x30" }
      - { series: 'quorate_node_waiting_bytes{node="a2"}', values: "9000000 0 9000000x4 0 9000000x3 0x20" }
      - { series: 'quorate_node_behind_lsns{node="a1"}', values: "20000x30" }
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateCommitsSlow
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: Commit latency p99 is above 250 ms }
      - eval_time: 12m
        alertname: QuorateDiskSlow
        exp_alerts:
          - exp_labels: { severity: ticket, node: a1 }
            exp_annotations: { summary: The disk of node a1 has had a write backlog for five minutes }
      - eval_time: 12m
        alertname: QuorateNodeBehind
        exp_alerts:
          - exp_labels: { severity: ticket, node: a1 }
            exp_annotations: { summary: Node a1 is not catching up }

  - name: writers fence each other repeatedly
    interval: 1m
    input_series:
      - { series: quorate_writer_epoch, values: "1+1x20" }
      - { series: 'quorate_node_history_ranges{node="a1"}', values: "32753+1x20" }
      - { series: quorate_writers_standing_by, values: "0x20" }
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateWritersCompete
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: The volume was opened 15 times within an hour }
      - { eval_time: 14m, alertname: QuorateHistoryFillsUp, exp_alerts: [] }
      - eval_time: 15m
        alertname: QuorateHistoryFillsUp
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: "The volume has been opened 32768 times out of a maximum of 65536" }
      - eval_time: 15m
        alertname: QuorateNoStandby
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: "There is no standby writer, so failover is not possible"

  - name: a partition isolates one of three machines, next to a healthy cluster
    interval: 1m
    input_series:
      - { series: 'quorate_node_up{job="split", instance="a", node="a1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="a", node="a2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="a", node="b1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="a", node="b2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="a", node="c1"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="a", node="c2"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="a1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="a2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="b1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="b2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="c1"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="b", node="c2"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="a1"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="a2"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="b1"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="b2"}', values: "0x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="c1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="split", instance="c", node="c2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="a1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="a2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="b1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="b2"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="c1"}', values: "1x10" }
      - { series: 'quorate_node_up{job="healthy", instance="d", node="c2"}', values: "1x10" }
      - { series: 'quorate_writer_up{job="split", instance="a"}', values: "1x15" }
      - { series: 'quorate_writer_up{job="split", instance="b"}', values: "1x15" }
      - { series: 'quorate_writer_up{job="split", instance="c"}', values: "0x15" }
      - { series: 'quorate_writer_takes_writes{job="split", instance="a"}', values: "1x15" }
      - { series: 'quorate_writer_takes_writes{job="split", instance="b"}', values: "1x15" }
      - { series: 'quorate_writer_takes_writes{job="split", instance="c"}', values: "0x15" }
      - { series: 'quorate_postgres_primary_up{job="split", instance="a"}', values: "1x15" }
      - { series: 'quorate_postgres_primary_up{job="split", instance="b"}', values: "1x15" }
      - { series: 'quorate_postgres_primary_up{job="split", instance="c"}', values: "0x15" }
      - { series: 'quorate_writers_standing_by{job="split", instance="a"}', values: "1x15" }
      - { series: 'quorate_writers_standing_by{job="split", instance="b"}', values: "1x15" }
      - { series: 'quorate_writers_standing_by{job="split", instance="c"}', values: "0x15" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="QuorateNoMargin", job="split"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown", job="split"}', value: 2 }

  - name: one of two clusters stops reporting, first on one machine and then on all
    interval: 1m
    input_series:
      - { series: 'quorate_writer_up{job="gone", instance="a"}', values: "1x2 stale" }
      - { series: 'quorate_writer_up{job="gone", instance="b"}', values: "1x10 stale" }
      - { series: 'quorate_writer_up{job="healthy", instance="c"}', values: "1x20" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateUnwatched", job="gone"}', value: 1 }

  - name: two clusters have the same labels
    interval: 1m
    input_series:
      - { series: 'quorate_writer_up{job="both", instance="a"}', values: "1x20" }
      - { series: 'quorate_volume_info{job="both", instance="a", volume="1"}', values: "1x20" }
      - { series: 'quorate_volume_info{job="both", instance="b", volume="2"}', values: "1x20" }
      - { series: 'quorate_volume_info{job="own", instance="c", volume="3"}', values: "1x20" }
      - { series: 'quorate_volume_info{job="own", instance="d", volume="3"}', values: "1x20" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateClustersMixed", job="both"}', value: 1 }

  - name: certificates expire in 14 days and ten minutes
    interval: 1m
    input_series:
      - { series: 'quorate_writer_up{job="q", instance="a"}', values: "1x30" }
      - { series: 'quorate_certificate_expiry_time_seconds{job="q", instance="a", file="ca.pem"}', values: "315360000x30" }
      - { series: 'quorate_certificate_expiry_time_seconds{job="q", instance="a", file="node.pem"}', values: "1210200x30" }
      - { series: 'quorate_certificate_expiry_time_seconds{job="q", instance="b", file="writer.pem"}', values: "1210200x30" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpiring", job="q"}', value: 1 }

  - name: two machines report every other fault
    interval: 1m
    input_series:
      - { series: 'quorate_writer_up{job="x", instance="a"}', values: "1x60" }
      - { series: 'quorate_writer_up{job="x", instance="b"}', values: "1x60" }
      - { series: 'quorate_writer_takes_writes{job="x", instance="a"}', values: "1x60" }
      - { series: 'quorate_writer_takes_writes{job="x", instance="b"}', values: "1x60" }
      - { series: 'quorate_postgres_primary_up{job="x", instance="a"}', values: "1x60" }
      - { series: 'quorate_postgres_primary_up{job="x", instance="b"}', values: "1x60" }
      - { series: 'quorate_postgres_last_failover_time_seconds{job="x", instance="a"}', values: "0+60x60" }
      - { series: 'quorate_postgres_last_failover_time_seconds{job="x", instance="b"}', values: "0+60x60" }
      - { series: 'quorate_postgres_primary_state{job="x", instance="a", state="saturated"}', values: "1x60" }
      - { series: 'quorate_postgres_primary_state{job="x", instance="b", state="saturated"}', values: "1x60" }
      - { series: 'quorate_postgres_replica_up{job="x", instance="a", replica="reader1"}', values: "0x60" }
      - { series: 'quorate_postgres_replica_up{job="x", instance="b", replica="reader1"}', values: "0x60" }
      - { series: 'quorate_postgres_replica_up{job="x", instance="a", replica="reader2"}', values: "1x60" }
      - { series: 'quorate_postgres_replica_up{job="x", instance="b", replica="reader2"}', values: "1x60" }
      - { series: 'quorate_postgres_replica_streaming{job="x", instance="a", replica="reader2"}', values: "0x60" }
      - { series: 'quorate_postgres_replica_streaming{job="x", instance="b", replica="reader2"}', values: "0x60" }
      - { series: 'quorate_postgres_replica_lag_seconds{job="x", instance="a", replica="reader1"}', values: "60x60" }
      - { series: 'quorate_postgres_replica_lag_seconds{job="x", instance="b", replica="reader1"}', values: "60x60" }
      - { series: 'quorate_postgres_replica_lag_bytes{job="x", instance="a", replica="reader1"}', values: "200000000x60" }
      - { series: 'quorate_postgres_replica_lag_bytes{job="x", instance="b", replica="reader1"}', values: "200000000x60" }
      - { series: 'quorate_backtrack_available_seconds{job="x", instance="a"}', values: "60x60" }
      - { series: 'quorate_backtrack_available_seconds{job="x", instance="b"}', values: "60x60" }
      - { series: 'quorate_backtrack_available_lsns{job="x", instance="a"}', values: "100x60" }
      - { series: 'quorate_backtrack_available_lsns{job="x", instance="b"}', values: "100x60" }
      - { series: 'quorate_backtrack_window_lsns{job="x", instance="a"}', values: "100x60" }
      - { series: 'quorate_backtrack_window_lsns{job="x", instance="b"}', values: "100x60" }
      - { series: 'quorate_node_impaired{job="x", instance="a", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_impaired{job="x", instance="b", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_mended_records_total{job="x", instance="a", node="a1"}', values: "0+1x60" }
      - { series: 'quorate_node_mended_records_total{job="x", instance="b", node="a1"}', values: "0+1x60" }
      - { series: 'quorate_node_damaged_records{job="x", instance="a", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_damaged_records{job="x", instance="b", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_unsound{job="x", instance="a", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_unsound{job="x", instance="b", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_behind_lsns{job="x", instance="a", node="a1"}', values: "20000x60" }
      - { series: 'quorate_node_behind_lsns{job="x", instance="b", node="a1"}', values: "20000x60" }
      - { series: 'quorate_node_disk_full{job="x", instance="a", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_disk_full{job="x", instance="b", node="a1"}', values: "1x60" }
      - { series: 'quorate_node_memory_needed_bytes{job="x", instance="a", node="a1"}', values: "9x60" }
      - { series: 'quorate_node_memory_needed_bytes{job="x", instance="b", node="a1"}', values: "9x60" }
      - { series: 'quorate_node_memory_limit_bytes{job="x", instance="a", node="a1"}', values: "10x60" }
      - { series: 'quorate_node_memory_limit_bytes{job="x", instance="b", node="a1"}', values: "10x60" }
      - { series: 'quorate_node_waiting_bytes{job="x", instance="a", node="a1"}', values: "9000000x60" }
      - { series: 'quorate_node_waiting_bytes{job="x", instance="b", node="a1"}', values: "9000000x60" }
      - { series: 'quorate_node_history_ranges{job="x", instance="a", node="a1"}', values: "40000x60" }
      - { series: 'quorate_node_history_ranges{job="x", instance="b", node="a1"}', values: "40000x60" }
      - { series: 'quorate_node_records{job="x", instance="a", node="a1"}', values: "16000000x60" }
      - { series: 'quorate_node_records{job="x", instance="b", node="a1"}', values: "16000000x60" }
      - { series: 'quorate_writer_commit_seconds_bucket{job="x", instance="a", le="1"}', values: "0+1x60" }
      - { series: 'quorate_writer_commit_seconds_bucket{job="x", instance="b", le="1"}', values: "0+1x60" }
      - { series: 'quorate_writer_commit_seconds_bucket{job="x", instance="a", le="+Inf"}', values: "0+1x60" }
      - { series: 'quorate_writer_commit_seconds_bucket{job="x", instance="b", le="+Inf"}', values: "0+1x60" }
      - { series: 'quorate_repair_scl{job="x", instance="a", group="0", old="F#0", new="G#1"}', values: "1x60" }
      - { series: 'quorate_repair_scl{job="x", instance="b", group="0", old="F#0", new="G#1"}', values: "1x60" }
      - { series: 'quorate_repair_target{job="x", instance="a", group="0", old="F#0", new="G#1"}', values: "2x60" }
      - { series: 'quorate_repair_target{job="x", instance="b", group="0", old="F#0", new="G#1"}', values: "2x60" }
      - { series: 'quorate_writers_standing_by{job="x", instance="a"}', values: "0x60" }
      - { series: 'quorate_writers_standing_by{job="x", instance="b"}', values: "0x60" }
      - { series: 'quorate_writer_epoch{job="x", instance="a"}', values: "1+1x60" }
      - { series: 'quorate_writer_epoch{job="x", instance="b"}', values: "1+1x60" }
      - { series: 'quorate_writer_up{job="y", instance="a"}', values: "0x60" }
      - { series: 'quorate_writer_up{job="y", instance="b"}', values: "0x60" }
      - { series: 'quorate_writer_up{job="z", instance="a"}', values: "1x60" }
      - { series: 'quorate_writer_up{job="z", instance="b"}', values: "1x60" }
      - { series: 'quorate_writer_takes_writes{job="z", instance="a"}', values: "0x60" }
      - { series: 'quorate_writer_takes_writes{job="z", instance="b"}', values: "0x60" }
      - { series: 'quorate_writer_takes_writes{job="w", instance="a"}', values: "1x60" }
      - { series: 'quorate_writer_takes_writes{job="w", instance="b"}', values: "1x60" }
      - { series: 'quorate_postgres_primary_up{job="w", instance="a"}', values: "0x60" }
      - { series: 'quorate_postgres_primary_up{job="w", instance="b"}', values: "0x60" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuoratePrimaryCrashLooping", job="x"}', value: 1 }
          - { labels: '{alertname="QuoratePrimarySaturated", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaDown", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaNotStreaming", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaLagging", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateBacktrackWindowShort", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateNodeImpaired", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDecays", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateRecordsDamaged", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateNodeUnsound", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateNodeBehind", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateMemoryFillsUp", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSlow", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateCommitsSlow", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateRepairStands", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateNoStandby", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateWritersCompete", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateHistoryFillsUp", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateRecordsFillUp", job="x"}', value: 1 }
          - { labels: '{alertname="QuorateNoWriter", job="y"}', value: 1 }
          - { labels: '{alertname="QuorateWritesWait", job="z"}', value: 1 }
          - { labels: '{alertname="QuoratePrimaryDown", job="w"}', value: 1 }
