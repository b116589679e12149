# Tests of the rules on synthetic samples. Prometheus' own tool runs them, from this folder:
#   promtool test rules alerts_test.yml
# It is not run by the tests of this repository: promtool brings in more than all the rest needs.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a copy that is held back by ten minutes may lag so much, and no more than its target beyond
    interval: 15s
    input_series:
      - series: tidemark_replication_lag_seconds{pool="vms",directory="vms/a",role="slave"}
        values: 604x7 620x20
      - series: tidemark_replication_delay_seconds{pool="vms",directory="vms/a",role="slave"}
        values: 600x30
      - series: tidemark_target_rpo_seconds{pool="vms",directory="vms/a",role="slave"}
        values: 5x30
      - series: tidemark_replication_lag_seconds{pool="vms",directory="vms/free",role="slave"}
        values: 9999x30
      - series: tidemark_replication_delay_seconds{pool="vms",directory="vms/free",role="slave"}
        values: 0x30
      - series: tidemark_target_rpo_seconds{pool="vms",directory="vms/free",role="slave"}
        values: 0x30
    alert_rule_test:
      - { eval_time: 90s, alertname: RPOExceeded, exp_alerts: [] }
      - eval_time: 4m
        alertname: RPOExceeded
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/a, role: slave }
            exp_annotations:
              summary: vms/a is 20s behind its primary, more than its target
              runbook: docs/operate/monitoring.md#alerts
  - name: an idle replica is no alarm, a silent primary is one after a minute
    interval: 15s
    input_series:
      - series: tidemark_replication_unheard_seconds{pool="vms",directory="vms/a",role="slave"}
        values: 0x10 31x10
      - series: tidemark_directory_state{pool="vms",directory="vms/a",role="slave",state="stalled"}
        values: 0x20
      - series: tidemark_directory_state{pool="vms",directory="vms/b",role="slave",state="disconnected"}
        values: 0x3 1x20
    alert_rule_test:
      - eval_time: 150s
        alertname: ReplicaStalled
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/b, role: slave, state: disconnected }
            exp_annotations: { summary: vms/b is not followed, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 270s
        alertname: ReplicaStalled
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/a, role: slave }
            exp_annotations: { summary: vms/a is not followed, runbook: docs/operate/monitoring.md#alerts }
          - exp_labels: { severity: critical, pool: vms, directory: vms/b, role: slave, state: disconnected }
            exp_annotations: { summary: vms/b is not followed, runbook: docs/operate/monitoring.md#alerts }
  - name: journals, with a bound and without
    interval: 15s
    input_series:
      - series: tidemark_journal_bytes{pool="vms",directory="vms/a",role="master"}
        values: 95x20
      - series: tidemark_journal_limit_bytes{pool="vms",directory="vms/a",role="master"}
        values: 100x20
      - series: tidemark_journal_bytes{pool="vms",directory="vms/b",role="master"}
        values: 95x20
      - series: tidemark_journal_limit_bytes{pool="vms",directory="vms/b",role="master"}
        values: 0x20
    alert_rule_test:
      - eval_time: 3m
        alertname: JournalNearlyFull
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/a, role: master }
            exp_annotations: { summary: the journal of vms/a is 95% full, runbook: docs/operate/monitoring.md#alerts }
  - name: history that grows is fine, one that is cut to less than half is told
    interval: 1m
    input_series:
      - series: tidemark_history_seconds{pool="vms",directory="vms/a",role="master"}
        values: 0+60x120 600x40
      - series: tidemark_history_seconds{pool="vms",directory="vms/b",role="master"}
        values: 0+60x160
    alert_rule_test:
      - { eval_time: 119m, alertname: HistoryShrinking, exp_alerts: [] }
      - eval_time: 140m
        alertname: HistoryShrinking
        exp_alerts:
          - exp_labels: { severity: warning, pool: vms, directory: vms/a, role: master }
            exp_annotations:
              summary: the history of vms/a reaches back 10m 0s, less than half of what it did
              runbook: docs/operate/monitoring.md#alerts
  - name: what asks for a person at once
    interval: 15s
    input_series:
      - series: tidemark_split_brain{pool="vms",directory="vms/a",role="master"}
        values: 0x3 1x10
      - series: tidemark_verify_mismatched_bytes{pool="vms",directory="vms/b",role="slave"}
        values: 4096x13
      - series: tidemark_verify_mismatches{pool="vms",directory="vms/b",role="slave"}
        values: 0x13
      - series: tidemark_images_aside{pool="vms",directory="vms/d",role="slave"}
        values: 0x3 1x10
      - series: tidemark_read_errors_total{pool="vms",directory="vms/e",role="master"}
        values: 0x3 2x10
      - series: tidemark_notifier_instance_silent{node="n2",service="journal",instance="a"}
        values: 1x13
      - series: tidemark_policy_directories{state="stalled",instance="a",job="tidemark"}
        values: 3x13
      - series: tidemark_directory_ready{pool="vms",directory="vms/c",role="master"}
        values: 0x13
      - series: tidemark_webhook_dead_letters{job="tidemark",instance="a"}
        values: 2x13
      - series: tidemark_certificate_expiry_timestamp_seconds{listener="nats",instance="a"}
        values: 86520x13
      - series: tidemark_certificate_renewal_timestamp_seconds{listener="nats",instance="a"}
        values: 60x13
    alert_rule_test:
      - { eval_time: 30s, alertname: SplitBrain, exp_alerts: [] }
      - eval_time: 2m
        alertname: SplitBrain
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/a, role: master }
            exp_annotations: { summary: "vms/a: two sites hold different histories", runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: ImageSetAside
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/d, role: slave }
            exp_annotations:
              summary: "1 images of vms/d are quarantined: they can take no more entries here"
              runbook: docs/operate/monitoring.md#alerts
      - eval_time: 2m
        alertname: ReadErrors
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/e, role: master }
            exp_annotations: { summary: files of vms/e cannot be read, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: VerifyMismatch
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/b, role: slave }
            exp_annotations: { summary: vms/b differs from its source, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: NodeSilent
        exp_alerts:
          - exp_labels: { severity: warning, node: n2, service: journal }
            exp_annotations: { summary: the journal service of node n2 fell silent, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: DirectoryStalled
        exp_alerts:
          - exp_labels: { severity: critical, state: stalled }
            exp_annotations: { summary: 3 directories have no live node that could host them, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: DirectoryNotServed
        exp_alerts:
          - exp_labels: { severity: critical, pool: vms, directory: vms/c, role: master }
            exp_annotations: { summary: vms/c takes no requests at its primary, runbook: docs/operate/monitoring.md#alerts }
      - eval_time: 2m
        alertname: DeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, job: tidemark }
            exp_annotations: { summary: 2 events could not be delivered to a webhook, runbook: docs/operate/monitoring.md#alerts }
      - { eval_time: 30s, alertname: CertificateExpires, exp_alerts: [] }
      - eval_time: 2m
        alertname: CertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, listener: nats, instance: a }
            exp_annotations: { summary: the certificate of the nats listener at a expires in 1d 0h 0m 0s, runbook: docs/operate/monitoring.md#alerts }
  - name: a primary reports replicas that are unheard, disconnected, behind or missing
    interval: 15s
    input_series:
      - series: tidemark_replica_state{directory="vms/a",replica="near",state="following"}
        values: 1x30
      - series: tidemark_replica_state{directory="vms/a",replica="west",state="unheard"}
        values: 1x30
      - series: tidemark_replica_state{directory="vms/a",replica="north",state="disconnected"}
        values: 1x30
      - series: tidemark_replica_state{directory="vms/a",replica="south",state="behind"}
        values: 1x30
      - series: tidemark_replica_missing{directory="vms/a"}
        values: 0x30
      - series: tidemark_replica_missing{directory="vms/b"}
        values: 1x30
    alert_rule_test:
      - eval_time: 6m
        alertname: ReplicaUnheard
        exp_alerts:
          - exp_labels: { severity: critical, directory: vms/a, replica: west, state: unheard }
            exp_annotations:
              summary: the replica of vms/a at west is silent
              runbook: docs/operate/monitoring.md#alerts
      - eval_time: 6m
        alertname: ReplicaDisconnected
        exp_alerts:
          - exp_labels: { severity: critical, directory: vms/a, replica: north, state: disconnected }
            exp_annotations:
              summary: the replica of vms/a at north needs a resync
              runbook: docs/operate/monitoring.md#alerts
      - eval_time: 6m
        alertname: ReplicaBehind
        exp_alerts:
          - exp_labels: { severity: warning, directory: vms/a, replica: south, state: behind }
            exp_annotations:
              summary: the replica of vms/a at south is too far behind
              runbook: docs/operate/monitoring.md#alerts
      - eval_time: 6m
        alertname: ReplicaMissing
        exp_alerts:
          - exp_labels: { severity: warning, directory: vms/b }
            exp_annotations:
              summary: vms/b is in a mirrored pool and has no replica
              runbook: docs/operate/monitoring.md#alerts
  - name: a synchronous directory may wait for a moment, as it does when it is opened
    interval: 15s
    input_series:
      - series: tidemark_synchronous_state{directory="vms/a",state="waiting"}
        values: 1 0x4 1x10
      - series: tidemark_synchronous_state{directory="vms/a",state="degraded"}
        values: 0x20
      - series: tidemark_synchronous_state{directory="vms/b",state="degraded"}
        values: 0x5 1x4 0x10
      - series: tidemark_synchronous_state{directory="vms/c",state="synchronous"}
        values: 1x20
    alert_rule_test:
      - { eval_time: 45s, alertname: SynchronousWaiting, exp_alerts: [] }
      - eval_time: 150s
        alertname: SynchronousWaiting
        exp_alerts:
          - exp_labels: { severity: critical, directory: vms/a, state: waiting }
            exp_annotations:
              summary: "flushes of vms/a wait for another site"
              runbook: docs/operate/monitoring.md#alerts
      - eval_time: 150s
        alertname: SynchronousDegraded
        exp_alerts:
          - exp_labels: { severity: critical, directory: vms/b, state: degraded }
            exp_annotations:
              summary: "flushes of vms/b are safe at one site only"
              runbook: docs/operate/monitoring.md#alerts
      - { eval_time: 3m, alertname: SynchronousDegraded, exp_alerts: [] }
  - name: a take-over is no lost quorum, and what all nodes tell is counted once
    interval: 15s
    input_series:
      - series: tidemark_policy_quorums{job="east",instance="n1",outcome="no_quorum"}
        values: 2 0x4 2x10
      - series: tidemark_policy_quorums{job="east",instance="n2",outcome="no_quorum"}
        values: 2 0x4 2x10
      - series: tidemark_policy_quorums{job="east",instance="n1",outcome="agreed"}
        values: 5x20
      - series: tidemark_policy_quorums{job="east",instance="n1",outcome="wait"}
        values: 1x20
      - series: tidemark_policy_quorums{job="east",instance="n1",outcome="absent"}
        values: 0x20
    alert_rule_test:
      - { eval_time: 45s, alertname: QuorumLost, exp_alerts: [] }
      - eval_time: 150s
        alertname: QuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: east, outcome: no_quorum }
            exp_annotations:
              summary: "2 directories take no writes: too few of their masters vote"
              runbook: docs/operate/monitoring.md#alerts
  - name: a copy may be gone for a restart, and absent for its first sync
    interval: 15s
    input_series:
      - series: tidemark_policy_copies{job="east",instance="n1",state="faulty"}
        values: 3x30
      - series: tidemark_policy_copies{job="east",instance="n2",state="faulty"}
        values: 3x30
      - series: tidemark_policy_copies{job="east",instance="n1",state="gone"}
        values: 7x10 0x20
      - series: tidemark_policy_copies{job="east",instance="n1",state="absent"}
        values: 1x30
    alert_rule_test:
      - { eval_time: 4m, alertname: CopyFaulty, exp_alerts: [] }
      - eval_time: 6m
        alertname: CopyFaulty
        exp_alerts:
          - exp_labels: { severity: warning, job: east, state: faulty }
            exp_annotations:
              summary: "3 copies are faulty"
              runbook: docs/operate/monitoring.md#alerts
  - name: refused requests are told of for an hour
    interval: 1m
    input_series:
      - series: tidemark_clients_refused_requests{directory="vms/a"}
        values: 0x9 2x90
    alert_rule_test:
      - { eval_time: 5m, alertname: WritesRefused, exp_alerts: [] }
      - eval_time: 65m
        alertname: WritesRefused
        exp_alerts:
          - exp_labels: { severity: warning, directory: vms/a }
            exp_annotations:
              summary: "vms/a has refused requests of a gateway: writes are kept in a conflict image"
              runbook: docs/operate/monitoring.md#alerts
      - { eval_time: 75m, alertname: WritesRefused, exp_alerts: [] }
