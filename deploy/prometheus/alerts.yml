# Alert rules of Tidemark for Prometheus. What each means and what to do: docs/MONITORING.md, "Alerts".
# They need no settings: a copy's target is a metric, set with `tidemark mirror set --target-rpo`.
groups:
  - name: tidemark
    rules:
      - alert: RPOExceeded
        expr: (tidemark_replication_lag_seconds - tidemark_replication_delay_seconds) > tidemark_target_rpo_seconds and tidemark_target_rpo_seconds > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} is {{ $value | humanizeDuration }} behind its primary, more than its target"
          runbook: docs/MONITORING.md#alerts
      - alert: ReplicaStalled
        expr: tidemark_replication_unheard_seconds > 30 or tidemark_directory_state{role="slave",state=~"stalled|disconnected|error"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} is not followed"
          runbook: docs/MONITORING.md#alerts
      - alert: ReplicaUnheard
        expr: tidemark_replica_state{state="unheard"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} is silent"
          runbook: docs/MONITORING.md#alerts
      - alert: ReplicaDisconnected
        expr: tidemark_replica_state{state="disconnected"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} needs a resync"
          runbook: docs/MONITORING.md#alerts
      - alert: ReplicaBehind
        expr: tidemark_replica_state{state="behind"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} is too far behind"
          runbook: docs/MONITORING.md#alerts
      - alert: ReplicaMissing
        expr: tidemark_replica_missing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.directory }} is in a mirrored pool and has no replica"
          runbook: docs/MONITORING.md#alerts
      - alert: SplitBrain
        expr: tidemark_split_brain == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }}: two sites hold different histories"
          runbook: docs/MONITORING.md#alerts
      - alert: SynchronousWaiting
        expr: tidemark_synchronous_state{state="waiting"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "flushes of {{ $labels.directory }} wait for another site"
          runbook: docs/MONITORING.md#alerts
      - alert: SynchronousDegraded
        expr: tidemark_synchronous_state{state="degraded"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "flushes of {{ $labels.directory }} are safe at one site only"
          runbook: docs/MONITORING.md#alerts
      - alert: QuorumLost
        expr: max by (job, outcome) (tidemark_policy_quorums{outcome=~"no_quorum|absent"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} directories take no writes: too few of their masters vote"
          runbook: docs/MONITORING.md#alerts
      - alert: CopyFaulty
        expr: max by (job, state) (tidemark_policy_copies{state=~"faulty|gone"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} copies are {{ $labels.state }}"
          runbook: docs/MONITORING.md#alerts
      - alert: DirectoryNotServed
        expr: tidemark_directory_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} takes no requests at its primary"
          runbook: docs/MONITORING.md#alerts
      - alert: DirectoryStalled
        expr: sum without (instance, job) (tidemark_policy_directories{state="stalled"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} directories have no live node that could host them"
          runbook: docs/MONITORING.md#alerts
      - alert: NodeSilent
        expr: max by (node, service) (tidemark_notifier_instance_silent) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the {{ $labels.service }} service of node {{ $labels.node }} fell silent"
          runbook: docs/MONITORING.md#alerts
      - alert: JournalNearlyFull
        expr: tidemark_journal_bytes / (tidemark_journal_limit_bytes > 0) > 0.9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the journal of {{ $labels.directory }} is {{ $value | humanizePercentage }} full"
          runbook: docs/MONITORING.md#alerts
      - alert: HistoryShrinking
        expr: tidemark_history_seconds < 0.5 * max_over_time(tidemark_history_seconds[1d]) and max_over_time(tidemark_history_seconds[1d]) > 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the history of {{ $labels.directory }} reaches back {{ $value | humanizeDuration }}, less than half of what it did"
          runbook: docs/MONITORING.md#alerts
      - alert: ImageSetAside
        expr: tidemark_images_aside > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} images of {{ $labels.directory }} are quarantined: they can take no more entries here"
          runbook: docs/MONITORING.md#alerts
      - alert: ReadErrors
        expr: increase(tidemark_read_errors_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "files of {{ $labels.directory }} cannot be read"
          runbook: docs/MONITORING.md#alerts
      - alert: VerifyMismatch
        expr: tidemark_verify_mismatched_bytes > 0 or tidemark_verify_mismatches > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} differs from its source"
          runbook: docs/MONITORING.md#alerts
      - alert: WritesRefused
        expr: tidemark_clients_refused_requests > 0 unless tidemark_clients_refused_requests <= tidemark_clients_refused_requests offset 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.directory }} has refused requests of a gateway: writes are kept in a conflict image"
          runbook: docs/MONITORING.md#alerts
      - alert: DeadLetters
        expr: max by (job) (tidemark_webhook_dead_letters) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} events could not be delivered to a webhook"
          runbook: docs/MONITORING.md#alerts
      - alert: CertificateExpires
        expr: (tidemark_certificate_expiry_timestamp_seconds - time()) and (tidemark_certificate_renewal_timestamp_seconds < time())
        labels: { severity: warning }
        annotations:
          summary: "the certificate of the {{ $labels.listener }} listener at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/MONITORING.md#alerts
