# Alert rules for Prometheus. Scrape each machine under the job name "quorate":
#
#   scrape_configs:
#     - job_name: quorate
#       static_configs:
#         - targets: ["127.0.0.1:8080"]
#
# From other machines, Prometheus also needs `scheme: https`, `tls_config: { ca_file: ca.crt }` and
# `basic_auth: { username: prometheus, password_file: password }`.
#
# docs/reference/problems.md explains the problems.
groups:
  - name: quorate
    rules:
      - alert: QuorateServerDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: QuorateNoLeader
        # Only the metrics of a sharded cluster have this label. A group whose servers are all down has had it during the last day.
        expr: >-
          (max by (group) (quorate_leader{job="quorate"}) or 0 * max by (group) (max_over_time(quorate_leader{job="quorate"}[1d]))
          or on () vector(0)) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "No server leads{{ if $labels.group }} group {{ $labels.group }}{{ end }}, so the cluster does not serve, or Prometheus reaches no server"
      - alert: QuorateProblem
        expr: quorate_problem{job="quorate"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports the problem {{ $labels.kind }}{{ if $labels.group }} in group {{ $labels.group }}{{ end }}"
      - alert: QuorateProxyDown
        expr: quorate_machine_proxy_up{job="quorate"} == 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "The proxy of {{ $labels.instance }} does not answer, so applications cannot connect to that machine"
      - alert: QuorateProxyLacksGroup
        expr: quorate_proxy_group_serves{job="quorate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The proxy of {{ $labels.instance }} finds no server of group {{ $labels.group }} that answers"
      - alert: QuorateProcessKeepsEnding
        expr: increase(quorate_machine_restarts_total{job="quorate"}[10m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "The process of {{ $labels.process }} on {{ $labels.instance }} keeps ending: see the log of that machine"
      - alert: QuorateDiskFillsUp
        # In four days, as it went during the last one.
        expr: predict_linear(quorate_disk_free_bytes{job="quorate"}[1d], 4 * 86400) < quorate_disk_reserve_bytes{job="quorate"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four days, and then writes are refused"
      - alert: QuorateDatabaseFillsUp
        # A database that evicts keys is normally at its limit.
        expr: >-
          max by (group, database) (quorate_database_memory_bytes{job="quorate"} / (quorate_database_memory_max_bytes{job="quorate"} > 0)
          and quorate_database_evicts{job="quorate"} == 0) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Database {{ $labels.database }} uses {{ $value | humanizePercentage }} of its memory limit{{ if $labels.group }} in group {{ $labels.group }}{{ end }}, at which writes are refused"
      - alert: QuorateBackupLate
        # Only a schedule sets a maximum age, so a backup by hand causes no alert.
        expr: max(quorate_backup_age_seconds{job="quorate"} > (quorate_backup_age_max_seconds{job="quorate"} > 0))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup is {{ $value | humanizeDuration }} old: look at the job that takes the backups"
      - alert: QuorateVerificationLate
        expr: max(quorate_verification_age_seconds{job="quorate"} > (quorate_verification_age_max_seconds{job="quorate"} > 0))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last verified data is {{ $value | humanizeDuration }} old: look at the job that verifies the backups or the archive"
      - alert: QuorateServerFallsBehind
        expr: max by (group) (quorate_commit_index{job="quorate"}) - on (group) group_right quorate_applied_index{job="quorate"} > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} entries of the log"
      - alert: QuorateManyElections
        expr: changes(quorate_term{job="quorate"}[10m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "The leader has changed {{ $value }} times in ten minutes: look for slow disks and bad connections"
      - alert: QuorateSlowCommands
        expr: histogram_quantile(0.99, sum by (le) (rate(quorate_command_seconds_bucket{job="quorate"}[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One command in a hundred takes longer than {{ $value }} seconds"
