# Alerts for Prometheus: add this file to `rule_files`. docs/metrics.md says what each means and what to do.
# If one Prometheus watches several clusters, give their targets the label `cluster`.
groups:
  - name: ringlog
    rules:
      - alert: RinglogNoController
        expr: sum by (cluster) (ringlog_coordinator_acting) < 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node is the active controller.
      - alert: RinglogPartitionsOffline
        expr: sum by (cluster) (ringlog_cluster_partitions_offline) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader."
      - alert: RinglogPartitionsUnderMinIsr
        expr: sum by (cluster) (ringlog_partitions_under_min_isr) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions refuse writes with acks=all, because too few replicas are in sync."
      - alert: RinglogPeerPortUnreachable
        expr: ringlog_peer_port_unreachable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The other nodes can't connect to {{ $labels.instance }}, so it is out of service."
      - alert: RinglogAppendsRefused
        expr: sum by (cluster, instance) (ringlog_partitions_refusing_appends) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full, or it has no file descriptors left."
      - alert: RinglogUncleanElection
        # A broker that finds a log missing counts that before its first scrape, which `increase` alone would miss.
        expr: >-
          sum by (cluster) (
            (ringlog_unclean_elections_total unless ringlog_unclean_elections_total offset 10m)
            or increase(ringlog_unclean_elections_total[10m])
          ) > 0
        labels: { severity: critical }
        annotations:
          summary: A partition got a leader that may lack acknowledged records.
      - alert: RinglogIncompleteLog
        expr: >-
          sum by (cluster) (
            (ringlog_incomplete_logs_total unless ringlog_incomplete_logs_total offset 10m)
            or increase(ringlog_incomplete_logs_total[10m])
          ) > 0
        labels: { severity: warning }
        annotations:
          summary: A replica has lost committed records, and gets them back from another one.
      - alert: RinglogBrokerFenced
        expr: sum by (cluster) (ringlog_cluster_brokers_fenced) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} brokers are fenced, so they lead no partitions."
      - alert: RinglogPartitionsUnderReplicated
        expr: sum by (cluster) (ringlog_cluster_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have a replica that isn't in sync."
      - alert: RinglogDiskAlmostFull
        expr: ringlog_disk_free_bytes / (ringlog_disk_size_bytes > 0) < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left."
      - alert: RinglogDiskFullWithinADay
        expr: |
          predict_linear(ringlog_disk_free_bytes[6h], 86400) < 0
          and ringlog_disk_free_bytes / (ringlog_disk_size_bytes > 0) < 0.5
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day, if it goes on like this."
      - alert: RinglogJournalAtLimit
        # Urgent sorting keeps the ratio just around 0.75.
        expr: max by (cluster, instance) (ringlog_journal_used_ratio) > 0.7
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The journal of {{ $labels.instance }} is near its limit, so sorting slows producers."
      - alert: RinglogFileDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (instance) ringlog_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
      - alert: RinglogGroupBehind
        expr: max by (cluster, group, topic) (ringlog_group_lag_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}."
      - alert: RinglogRecordsLost
        expr: sum by (cluster, instance) (ringlog_offsets_lost) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} offsets on {{ $labels.instance }} were damaged, and no other replica had them."
      - alert: RinglogLogsDamaged
        expr: sum by (cluster, instance) (ringlog_logs_damaged) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} damaged logs of {{ $labels.instance }} can't be repaired."
      - alert: RinglogDamageFound
        expr: sum by (cluster, instance) (ringlog_damage_found_total) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged or missing files since it started."
      - alert: RinglogCompactionStopped
        expr: sum by (cluster, instance) (ringlog_compaction_uncompactable) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} logs of {{ $labels.instance }} are no longer compacted."
