# Alerts for Prometheus: add this file to `rule_files`. docs/reference/metrics.md says what each means and what to do.
# If one Prometheus watches several clusters, give their targets the label `cluster`.
groups:
  - name: ringlog
    rules:
      - alert: RinglogClusterDown
        expr: >-
          (count by (cluster) (max_over_time(ringlog_build_info[1d])) unless count by (cluster) (ringlog_build_info))
          or absent(ringlog_build_info)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node of the cluster answers Prometheus.
      - alert: RinglogNodeDown
        # The second half finds the nodes of a job with another name, for a day.
        expr: up{job=~".*ringlog.*"} == 0 or (up == 0 and on (job, instance) max_over_time(ringlog_build_info[1d]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} doesn't answer Prometheus."
      - alert: RinglogError
        # Most findings about clients last for a minute, so a single event raises no alert.
        expr: ringlog_findings{level="error", kind!~"no_controller|records_lost"} > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has an error of the kind {{ $labels.kind }}. `ringlog doctor` explains it."
      - alert: RinglogWarning
        # A maintenance is intended.
        expr: ringlog_findings{level="warning", kind!="maintenance"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a warning of the kind {{ $labels.kind }}. `ringlog doctor` explains it."
      - alert: RinglogLastingWarning
        expr: ringlog_findings{level="warning", kind="maintenance"} > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has had a warning of the kind {{ $labels.kind }} for an hour."
      - alert: RinglogRecordsLost
        expr: ringlog_findings{kind="records_lost"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that records are lost. `ringlog doctor` names the partitions."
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
      - alert: RinglogLogDirDown
        expr: ringlog_log_dir_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The log directory {{ $labels.dir }} of {{ $labels.instance }} has failed, is missing or hangs."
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
      - alert: RinglogDiskFullWithinADay
        expr: |
          predict_linear(ringlog_log_dir_free_bytes[6h], 86400) < 0
          and ringlog_log_dir_free_bytes / (ringlog_log_dir_size_bytes > 0) < 0.5
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk with {{ $labels.dir }} of {{ $labels.instance }} will be full within a day, if it goes on like this."
      - alert: RinglogFileDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (instance) ringlog_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
      - alert: RinglogGroupBehind
        # A group that keeps up isn't behind, however old the timestamps of its records are.
        expr: >-
          max by (cluster, group, topic) (ringlog_group_lag_seconds{group!~".*[.]replay"}
          and ringlog_group_drain_seconds > 0) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}."
      - alert: RinglogGroupLagUnknown
        expr: count by (cluster, group, topic) (ringlog_group_lag_unknown{reason="no_commit"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} has never committed in {{ $value }} partitions of {{ $labels.topic }}."
      - alert: RinglogShareGroupBehind
        expr: >-
          max by (cluster, group, topic) (ringlog_share_oldest_seconds
          and ringlog_share_lag_records > 5 and ringlog_share_delayed_records == 0 and ringlog_share_paused == 0) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}."
      - alert: RinglogShareRecordsAtRisk
        expr: max by (cluster, group, topic) (ringlog_share_retention_used_ratio) >= 0.75
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Retention will soon delete records of {{ $labels.topic }} that the share group {{ $labels.group }} hasn't finished."
      - alert: RinglogShareRecordsDropped
        expr: >-
          sum by (cluster, group, topic)
          (increase(ringlog_share_given_up_total[15m]) + increase(ringlog_share_expired_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} has parked or dropped records of {{ $labels.topic }} without a dead letter."
      - alert: RinglogBackupOld
        expr: max by (cluster) (ringlog_remote_restorable_age_seconds) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A restore from the object store would bring back a state that is {{ $value | humanizeDuration }} old."
      - alert: RinglogUploadsBehind
        expr: max by (cluster, instance) (ringlog_remote_upload_lag_seconds) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The uploads of {{ $labels.instance }} to the object store are up to {{ $value | humanizeDuration }} behind."
