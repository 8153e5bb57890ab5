# Alert rules for the /metrics of `quorate serve`, `quorate status --serve` or `quorate up`.
# docs/operating/alerts.md has a section for each alert.
#
# Every target reports its whole cluster, so each rule aggregates over `instance` and `pod`. The
# remaining target labels, such as `job`, identify the cluster. Reachability is decided by the
# majority of the targets (`avg ... < 0.5`), because an isolated machine sees the others as down.
#
# `severity: page`: clients are affected, or will be after one more fault.
# `severity: ticket`: act within a day.
groups:
  - name: quorate
    rules:
      # A cluster that has refused every scrape is known only by its port.
      - alert: QuorateUnwatched
        expr: >-
          (absent_over_time(quorate_writer_up[1d]) unless on () up{instance=~".+:7400"})
          or (group without (instance, pod)
          (last_over_time(quorate_writer_up[1d]) or up{instance=~".+:7400"})
          unless group without (instance, pod) (quorate_writer_up))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: Prometheus receives no metrics from Quorate

      - alert: QuorateScrapeFails
        expr: up == 0 and ignoring (instance, pod) quorate_writer_up
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is down, or refuses Prometheus's token"

      - alert: QuorateClustersMixed
        expr: count without (volume) (group without (instance, pod) (quorate_volume_info)) > 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} clusters have the same target labels, which hides their faults"

      - alert: QuorateCertificateExpiring
        expr: >-
          min without (instance, pod, file) (quorate_certificate_expiry_time_seconds) - time()
          < 14 * 86400
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: A certificate expires in less than 14 days

      - alert: QuorateNoWriter
        expr: avg without (instance, pod) (quorate_writer_up) < 0.5
        for: 15s
        labels: { severity: page }
        annotations:
          summary: The volume has no active writer

      - alert: QuorateWritesWait
        expr: >-
          avg without (instance, pod) (quorate_writer_up) >= 0.5
          and avg without (instance, pod) (quorate_writer_takes_writes) < 0.5
        for: 15s
        labels: { severity: page }
        annotations:
          summary: Writes are blocked because the writer has no write quorum

      # QuorateNoWriter and QuorateWritesWait report an outage that the volume causes.
      - alert: QuoratePrimaryDown
        expr: >-
          avg without (instance, pod) (quorate_postgres_primary_up) < 0.5
          and avg without (instance, pod) (quorate_writer_takes_writes) >= 0.5
        for: 30s
        labels: { severity: page }
        annotations:
          summary: The PostgreSQL primary does not serve clients

      # A primary that is up between crashes never stays down long enough for QuoratePrimaryDown.
      # `quorate status --serve --config` does not report failovers.
      - alert: QuoratePrimaryCrashLooping
        expr: >-
          max without (instance, pod) (changes(quorate_postgres_last_failover_time_seconds[15m])) >= 3
          or quantile without (instance, pod) (0.5, changes(quorate_postgres_primary_up[15m])) >= 6
        labels: { severity: page }
        annotations:
          summary: The PostgreSQL primary has restarted or failed three times in 15 minutes

      - alert: QuoratePrimarySaturated
        expr: avg without (instance, pod) (quorate_postgres_primary_state{state="saturated"}) >= 0.5
        for: 2m
        labels: { severity: page }
        annotations:
          summary: The PostgreSQL primary has no free connection slot

      - alert: QuorateConnectionsFillUp
        expr: >-
          max without (instance, pod)
          (quorate_postgres_connections / quorate_postgres_max_connections) > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Server {{ $labels.server }} uses more than 90% of its connection slots

      - alert: QuorateSessionsBlocked
        expr: >-
          max without (instance, pod) (quorate_postgres_blocked_connections) > 0
          and max without (instance, pod) (quorate_postgres_oldest_transaction_seconds) > 300
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Sessions on server {{ $labels.server }} wait for locks, beside an old transaction

      - alert: QuorateTransactionOld
        expr: max without (instance, pod) (quorate_postgres_oldest_transaction_seconds) > 6 * 3600
        labels: { severity: ticket }
        annotations:
          summary: A transaction on server {{ $labels.server }} is more than six hours old

      - alert: QuorateWraparoundNear
        expr: max without (instance, pod) (quorate_postgres_transaction_id_age) > 1.5e9
        labels: { severity: page }
        annotations:
          summary: Writes stop unless VACUUM freezes old transaction IDs

      - alert: QuorateSlotHoldsWal
        expr: max without (instance, pod) (quorate_postgres_slot_wal_bytes) > 4 * 1024 ^ 3
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: A replication slot holds more than 4 GiB of WAL

      - alert: QuorateReplicaDown
        expr: >-
          avg without (instance, pod) (quorate_postgres_replica_up) < 0.5
          and ignoring (replica) avg without (instance, pod) (quorate_postgres_primary_up) >= 0.5
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: Read replica {{ $labels.replica }} does not serve clients

      - alert: QuorateReplicaNotStreaming
        expr: >-
          avg without (instance, pod) (quorate_postgres_replica_streaming) < 0.5
          and avg without (instance, pod) (quorate_postgres_replica_up) >= 0.5
          and ignoring (replica) avg without (instance, pod) (quorate_postgres_primary_up) >= 0.5
          unless ignoring (replica)
          max without (instance, pod, state) (quorate_postgres_primary_state{state="paused"}) == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: Read replica {{ $labels.replica }} is not replaying WAL and serves stale data

      - alert: QuorateReplicaLagging
        expr: >-
          max without (instance, pod) (quorate_postgres_replica_lag_seconds) > 30
          or max without (instance, pod) (quorate_postgres_replica_lag_bytes) > 128 * 1024 * 1024
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: Read replica {{ $labels.replica }} is more than 30 seconds or 128 MiB behind

      # Without restore points, the duration is estimated from the write rate. The last condition
      # excludes a new database, whose window is not full yet.
      - alert: QuorateBacktrackWindowShort
        expr: >-
          max without (instance, pod) (quorate_backtrack_available_seconds
          or quorate_backtrack_available_lsns / (deriv(quorate_writer_vdl[10m]) > 0)) < 600
          and max without (instance, pod)
          (quorate_backtrack_available_lsns > 0.9 * quorate_backtrack_window_lsns)
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: The backtrack window is shorter than ten minutes

      - alert: QuorateBacktrackShortened
        expr: max without (instance, pod) (quorate_backtrack_shortened) == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: The backtrack history is shorter than configured

      - alert: QuorateBackupBehind
        expr: >-
          max without (instance, pod) (quorate_backup_lag_seconds) > 60
          or min without (instance, pod) (quorate_backup_up) == 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: The backup is failing, or more than a minute behind

      - alert: QuorateBackupRetentionFails
        expr: min without (instance, pod) (quorate_backup_retention_up) == 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: Expired layers of the backup are not being deleted

      - alert: QuorateRegionBlocksCommits
        expr: >-
          max without (instance, pod) (quorate_region_blocking) == 1
          and min without (instance, pod) (quorate_region_streaming) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: Commits wait for region {{ $labels.region }}, which has a bound on loss

      - alert: QuorateRegionBehind
        expr: >-
          (max without (instance, pod) (quorate_region_lag_seconds) > 60
          or min without (instance, pod) (quorate_region_streaming) == 0)
          unless max without (instance, pod) (quorate_region_blocking) == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Region {{ $labels.region }} is not streaming, or more than a minute behind

      - alert: QuorateNoMargin
        expr: max without (instance, pod) (sum without (node, zone) (quorate_node_up)) <= 4
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} storage nodes are up, and writes need four"

      - alert: QuorateNodeDown
        expr: avg without (instance, pod) (quorate_node_up) < 0.5
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} is not responding

      - alert: QuorateNodeImpaired
        expr: max without (instance, pod) (quorate_node_impaired) == 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} has a damaged log and has had no vote for ten minutes

      - alert: QuorateDiskDecays
        expr: max without (instance, pod) (increase(quorate_node_mended_records_total[1h])) > 0
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} repaired damaged records on its disk

      - alert: QuorateRecordsDamaged
        expr: max without (instance, pod) (quorate_node_damaged_records) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: Node {{ $labels.node }} has damaged records and finds no intact copy

      - alert: QuorateNodeUnsound
        expr: max without (instance, pod) (quorate_node_unsound) == 1
        labels: { severity: page }
        annotations:
          summary: Node {{ $labels.node }} has lost log files and may fail to restart

      - alert: QuorateNodeBehind
        expr: min without (instance, pod) (min_over_time(quorate_node_behind_lsns[10m])) > 10000
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} is not catching up

      - alert: QuorateDiskFull
        expr: max without (instance, pod) (quorate_node_disk_full) == 1
        for: 15s
        labels: { severity: page }
        annotations:
          summary: Node {{ $labels.node }} refuses writes because its disk is full

      - alert: QuorateDiskFillsUp
        expr: >-
          min without (instance, pod) (quorate_node_disk_free_bytes / quorate_node_disk_size_bytes)
          < 0.15
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: The disk of node {{ $labels.node }} has less than 15% free

      - alert: QuorateMemoryFillsUp
        expr: >-
          min without (instance, pod) (min_over_time(quorate_node_memory_needed_bytes[10m]))
          > 0.8 * max without (instance, pod) (quorate_node_memory_limit_bytes)
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} needs more than 80% of its memory limit

      - alert: QuorateDiskSlow
        expr: min without (instance, pod) (min_over_time(quorate_node_waiting_bytes[5m])) > 4194304
        labels: { severity: ticket }
        annotations:
          summary: The disk of node {{ $labels.node }} has had a write backlog for five minutes

      - alert: QuorateCommitsSlow
        expr: >-
          max without (instance, pod)
          (histogram_quantile(0.99, rate(quorate_writer_commit_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Commit latency p99 is above 250 ms

      - alert: QuorateRepairStands
        expr: >-
          max without (instance, pod) (quorate_repair_scl < quorate_repair_target)
          and max without (instance, pod) (delta(quorate_repair_scl[15m])) == 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The replacement of {{ $labels.old }} by {{ $labels.new }} has stalled"

      - alert: QuorateNoStandby
        expr: quantile without (instance, pod) (0.5, quorate_writers_standing_by) == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: There is no standby writer, so failover is not possible

      - alert: QuorateWritersCompete
        # Switchovers open it too.
        expr: >-
          max without (instance, pod) (changes(quorate_writer_epoch[1h])) > 10
          unless (
          max without (instance, pod) (changes(quorate_postgres_last_failover_time_seconds[1h])) == 0
          and min without (instance, pod) (avg_over_time(quorate_postgres_primary_up[1h])) > 0.9)
        labels: { severity: ticket }
        annotations:
          summary: The volume was opened {{ $value }} times within an hour

      # A history has room for 65536 openings of the volume, and a segment for 16777216 records.
      - alert: QuorateHistoryFillsUp
        expr: max without (instance, pod, node, zone) (quorate_node_history_ranges) >= 0.5 * 65536
        labels: { severity: ticket }
        annotations:
          summary: The volume has been opened {{ $value }} times out of a maximum of 65536

      - alert: QuorateRecordsFillUp
        expr: max without (instance, pod) (quorate_node_records) > 0.8 * 16777216
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: Node {{ $labels.node }} holds {{ $value }} of 16777216 records
