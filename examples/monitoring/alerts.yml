# Alerts for a cluster of isx. `isxctl health` explains what it finds and says what to do about it.
groups:
  - name: isx
    rules:
      - alert: IsxNodeDown
        expr: up{job="isx"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "One node of three may be down without harm; a second one stops writes. Look at: isxctl status"
      - alert: IsxNoQuorum
        expr: isx_shards_without_quorum > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no quorum, as seen from {{ $labels.node }}"
          description: "If only one of several running nodes reports this, that node is cut off. Look at: isxctl health"
      - alert: IsxNoLeader
        expr: sum by (node) (isx_replicas_leaderless) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} knows no leader for {{ $value }} of its shards"
          description: "These shards refuse requests. Look at: isxctl shard list --problem"
      - alert: IsxRequestsFail
        expr: sum by (node) (rate(isx_request_failures_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "requests at {{ $labels.node }} fail, or end without a known outcome"
      - alert: IsxRequestsRetried
        expr: sum by (node) (rate(isx_requests_total{outcome="retry"}[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} keeps asking its clients to retry"
          description: "A shard is unavailable, or a client is over its limit. Look at: isxctl health"
      - alert: IsxWritesSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(isx_request_duration_seconds_bucket{verb=~"put|post|patch|delete"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one write in a hundred takes longer than {{ $value | humanizeDuration }}"
      - alert: IsxLogSlow
        expr: histogram_quantile(0.99, sum by (node, le) (rate(isx_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.node }} is slow"
      - alert: IsxDiskFull
        expr: isx_disk_free_bytes / isx_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} has {{ $value | humanizePercentage }} of its disk free"
          description: "When it falls below its reserve, writes are refused."
      - alert: IsxFollowerBehind
        expr: isx_follower_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a follower of {{ $labels.node }} is {{ $value }} entries behind"
      - alert: IsxMessagesOld
        expr: isx_messages_oldest_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a message from {{ $labels.node }} has waited for {{ $value | humanizeDuration }}"
          description: "Its receiver's shard does not take it. Look at: isxctl activity list --state pending"
      - alert: IsxMessagesParked
        expr: isx_messages_parked_pairs > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pairs of entities wait for an operator"
          description: "Look at: isxctl activity list --parked"
      - alert: IsxHandlerHasNoWorker
        expr: sum by (service, handler) (isx_handler_waiting) > 0 and max by (service, handler) (isx_handler_has_worker) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} messages wait for {{ $labels.service }}.{{ $labels.handler }}, which has no worker"
          description: "Start a worker. Look at: isxctl handler list"
      - alert: IsxHandlerBehind
        expr: max by (service, handler) (isx_handler_oldest_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a message for {{ $labels.service }}.{{ $labels.handler }} has waited for {{ $value | humanizeDuration }}"
          description: "The handler fails, or has too few workers. Look at: isxctl handler list"
      - alert: IsxHandlerFails
        expr: sum by (service, handler) (rate(isx_handler_runs_total{outcome="failed"}[5m])) / sum by (service, handler) (rate(isx_handler_runs_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of {{ $labels.service }}.{{ $labels.handler }} fail"
          description: "Look at: isxctl handler list"
      - alert: IsxHandlerParked
        expr: sum by (service, handler) (isx_handler_parked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages for {{ $labels.service }}.{{ $labels.handler }} have used up their attempts"
          description: "Fix the cause, then retry or skip them. Look at: isxctl handler list"
      - alert: IsxCertificateEnds
        expr: isx_certificate_not_after_timestamp_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.node }} ends in {{ $value | humanizeDuration }}"
          description: "Nodes renew theirs by themselves. Look at: isxctl cert status"
      - alert: IsxQuotaNear
        expr: sum by (service) (isx_service_bytes) > 0.9 * max by (service) (isx_service_quota_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} uses over 90 % of its quota"
          description: "At 100 % its writes are refused. Look at: isxctl quota list"
      - alert: IsxBackupOverdue
        expr: min(isx_backup_age_seconds) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "the last backup is {{ $value | humanizeDuration }} old"
          description: "Look at: isxctl health BACKUP_OVERDUE"
      - alert: IsxBackupBehind
        expr: min(isx_backup_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the continuous backup is {{ $value | humanizeDuration }} behind"
          description: "Look at: isxctl health BACKUP_BEHIND"
      - alert: IsxStandbyBehind
        expr: min(isx_standby_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the standby is {{ $value | humanizeDuration }} behind"
          description: "Look at: isxctl health STANDBY_BEHIND"
      - alert: IsxHealthCritical
        expr: max without (node, instance) (isx_health_findings{severity="CRITICAL"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "isxctl health {{ $labels.code }}"
      - alert: IsxHealthWarn
        expr: max without (node, instance) (isx_health_findings{severity="WARN"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "isxctl health {{ $labels.code }}"
      - alert: IsxFindings
        expr: isx_findings > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.node }} has {{ $value }} findings: isxctl health"
