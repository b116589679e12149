# Alert rules of Tidemark for Prometheus. What each means and what to do: docs/operate/monitoring.md, "Alerts".
# They need no settings: a copy's target is a metric, set with `tidemark mirror set --target-rpo`.
#
# Each condition that `tidemark status` can show has a rule at the end. Where a rule before it reports the same cause
# from a host of the same site, it yields to that rule through the series ALERTS. So keep all rules in one group, in order.
groups:
  - name: tidemark
    rules:
      - alert: RPOExceeded
        expr: (tidemark_replication_lag_seconds - tidemark_replication_delay_seconds) > tidemark_target_rpo_seconds and tidemark_target_rpo_seconds > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} is {{ $value | humanizeDuration }} behind its primary, more than its target"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaStalled
        expr: tidemark_replication_unheard_seconds > 30 or tidemark_directory_state{role="slave",state=~"stalled|disconnected|error"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} is not followed"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaUnheard
        expr: tidemark_replica_state{state="unheard"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} is silent"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaDisconnected
        expr: tidemark_replica_state{state="disconnected"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} needs a resync"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaBehind
        expr: tidemark_replica_state{state="behind"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the replica of {{ $labels.directory }} at {{ $labels.replica }} is too far behind"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaMissing
        expr: tidemark_replica_missing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.directory }} is in a mirrored pool and has no replica"
          runbook: docs/operate/monitoring.md#alerts
      - alert: SplitBrain
        expr: tidemark_split_brain == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }}: two sites hold different histories"
          runbook: docs/operate/monitoring.md#alerts
      - alert: SynchronousWaiting
        expr: tidemark_synchronous_state{state="waiting"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "flushes of {{ $labels.directory }} wait for another site"
          runbook: docs/operate/monitoring.md#alerts
      - alert: SynchronousDegraded
        expr: tidemark_synchronous_state{state="degraded"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "flushes of {{ $labels.directory }} are safe at one site only"
          runbook: docs/operate/monitoring.md#alerts
      - alert: QuorumLost
        expr: max by (job, outcome) (tidemark_policy_quorums{outcome=~"no_quorum|absent"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} directories take no writes: too few of their masters vote"
          runbook: docs/operate/monitoring.md#alerts
      - alert: CopyFaulty
        expr: max by (job, state) (tidemark_policy_copies{state=~"faulty|gone"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} copies are {{ $labels.state }}"
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryNotServed
        expr: tidemark_directory_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} takes no requests at its primary"
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryStalled
        expr: sum without (instance, job) (tidemark_policy_directories{state="stalled"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} directories have no live node that could host them"
          runbook: docs/operate/monitoring.md#alerts
      - alert: NodeSilent
        expr: max by (node, service) (tidemark_notifier_instance_silent) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the {{ $labels.service }} service of node {{ $labels.node }} fell silent"
          runbook: docs/operate/monitoring.md#alerts
      - alert: JournalNearlyFull
        expr: tidemark_journal_bytes / (tidemark_journal_limit_bytes > 0) > 0.9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the journal of {{ $labels.directory }} is {{ $value | humanizePercentage }} full"
          runbook: docs/operate/monitoring.md#alerts
      - alert: HistoryShrinking
        expr: tidemark_history_seconds < 0.5 * max_over_time(tidemark_history_seconds[1d]) and max_over_time(tidemark_history_seconds[1d]) > 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the history of {{ $labels.directory }} reaches back {{ $value | humanizeDuration }}, less than half of what it did"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ImageSetAside
        expr: tidemark_images_aside > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} images of {{ $labels.directory }} are quarantined: they can take no more entries here"
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReadErrors
        expr: increase(tidemark_read_errors_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "files of {{ $labels.directory }} cannot be read"
          runbook: docs/operate/monitoring.md#alerts
      - alert: VerifyMismatch
        expr: tidemark_verify_mismatched_bytes > 0 or tidemark_verify_mismatches > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} differs from its source"
          runbook: docs/operate/monitoring.md#alerts
      - alert: WritesRefused
        expr: tidemark_clients_refused_requests > 0 unless tidemark_clients_refused_requests <= tidemark_clients_refused_requests offset 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.directory }} has refused requests of a gateway: writes are kept in a conflict image"
          runbook: docs/operate/monitoring.md#alerts
      - alert: DeadLetters
        expr: max by (job) (tidemark_webhook_dead_letters) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} events could not be delivered to a webhook"
          runbook: docs/operate/monitoring.md#alerts
      - alert: CertificateExpires
        expr: (tidemark_certificate_expiry_timestamp_seconds - time()) and (tidemark_certificate_renewal_timestamp_seconds < time())
        labels: { severity: warning }
        annotations:
          summary: "the certificate of the {{ $labels.listener }} listener at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/monitoring.md#alerts
      # A target counts as Tidemark's if it has exported tidemark_build_info, or if the name of its job says so. One that
      # vanishes from Prometheus' targets is reported for an hour.
      - alert: ProcessDown
        expr: |-
          group by (job, instance) (
            (up == 0 and on (job, instance) last_over_time(tidemark_build_info[7d]))
            or up{job=~"(?i).*tidemark.*"} == 0
            or (last_over_time(tidemark_build_info[1h]) unless on (job, instance) up))
        for: 1m
        labels: { severity: critical, condition: process_down }
        annotations:
          summary: "the node or gateway at {{ $labels.instance }} does not answer"
          description: "Start the process, or remove it from Prometheus' targets."
          runbook: docs/operate/monitoring.md#alerts
      # A monitor that has stopped assessing, or no notifier at all. One that fails says so itself, as a condition.
      - alert: MonitoringBlind
        expr: |-
          (group by (job, site) (time() - tidemark_conditions_assessed_timestamp_seconds > 90)
            unless on (job, site) tidemark_condition{condition="monitoring_blind"})
          or (group by (site) (tidemark_node_info) unless on (site) tidemark_conditions_assessed_timestamp_seconds)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no notifier assesses the site, so other problems go unreported"
          description: "Start the notifier service of a node, have Prometheus scrape it, and check its log."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GatewayLoss
        expr: tidemark_gateway_losses > 0
        labels: { severity: critical, condition: gateway_loss }
        annotations:
          summary: "the gateway at {{ $labels.instance }} has lost writes of {{ $value }} images, whose guests get errors"
          description: "Stop the guests, run `tidemark client clear` for each image, and check their file systems when they start."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GatewayRefused
        expr: tidemark_gateway_site_state{state=~"key_refused|certificate_refused|other_site"} == 1
        for: 1m
        labels: { severity: critical, condition: gateway_refused }
        annotations:
          summary: "the gateway at {{ $labels.instance }} cannot use the site at {{ $labels.url }}: {{ $labels.state }}"
          description: "Give the gateway a key that this site admits, and the site's certificate authority. If another site answers, the gateway's log says what to do."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GatewayCutOff
        expr: tidemark_gateway_site_state{state="unreachable"} == 1
        for: 1m
        labels: { severity: critical, condition: gateway_cut_off }
        annotations:
          summary: "the gateway at {{ $labels.instance }} cannot reach the site at {{ $labels.url }}"
          description: "Check that site, and the network between them."
          runbook: docs/operate/monitoring.md#alerts
      # The rest is generated from internal/status/condition: go test ./deploy -run TestAlertRules -update
      - alert: QuorumLost
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="quorum_lost"})
        for: 30s
        labels: { severity: critical, condition: quorum_lost }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: too few nodes or masters vote, so nothing is written"
          description: "Start the missing nodes, or repair the network between them."
          runbook: docs/operate/monitoring.md#alerts
      - alert: MonitoringBlind
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="monitoring_blind"})
        for: 1m
        labels: { severity: critical, condition: monitoring_blind }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the site cannot be assessed, so other problems go unreported"
          description: "Start the policy service and the notifier of a node, and check that they reach NATS."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SiteRestored
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="site_restored"})
        labels: { severity: critical, condition: site_restored }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the site's data has gone back in time, as after a restore from a backup, and a site with keys now keeps out the revoked keys and removed peers in it"
          description: "Run `tidemark access compare`, and undo or accept what it lists."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestbookDamaged
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guestbook_damaged"})
        labels: { severity: critical, condition: guestbook_damaged }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guestbook was damaged, and the new one does not know which keys and peers were revoked before"
          description: "Check that host's disk. If you have just restored the site, check its keys and peers. Then run `tidemark access compare --accept`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GateDown
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="gate_down"})
        for: 1m
        labels: { severity: critical, condition: gate_down }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: no gate keeps the users of an external NATS server current, so it admits revoked keys and refuses new ones"
          description: "Start `tidemark-gate.service` at that server's host. If it runs, read its log and the server's."
          runbook: docs/operate/monitoring.md#alerts
      - alert: StoreDamaged
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="store_damaged"})
        labels: { severity: critical, condition: store_damaged }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: blocks of a NATS store were damaged"
          description: "Check that node's disk, then remove the folder that status names."
          runbook: docs/operate/monitoring.md#alerts
      - alert: LimitReached
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="limit_reached"})
        for: 1m
        labels: { severity: critical, condition: limit_reached }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a process is running out of open files or connections"
          description: "Raise its limit of open files, and start it again."
          runbook: docs/operate/monitoring.md#alerts
      - alert: NotListening
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="not_listening"})
        for: 1m
        labels: { severity: critical, condition: not_listening }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the site has started without the name or address of --listen, so other hosts cannot reach it"
          description: "Repair the host's network or name server. The site keeps trying, and serves its own host meanwhile."
          runbook: docs/operate/monitoring.md#alerts
      - alert: CertificateRefused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="certificate_refused"})
        labels: { severity: critical, condition: certificate_refused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: clients refuse a listener's certificate"
          description: "Replace the certificate's files."
          runbook: docs/operate/monitoring.md#alerts
      - alert: NodeSilent
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="node_silent"})
        for: 1m
        labels: { severity: warning, condition: node_silent }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a service of a node does not answer"
          description: "Check the host and its log. The node rejoins by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: LinkBroken
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="link_broken"})
        for: 1m
        labels: { severity: critical, condition: link_broken }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: two nodes of a cluster do not reach each other, so one more fault can stop the site"
          description: "Repair the network between their --cluster-listen addresses. They reconnect by themselves."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ServerNotVoting
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="server_not_voting"})
        for: 1m
        labels: { severity: critical, condition: server_not_voting }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a node's NATS server does not vote or does not catch up, so one more fault can stop the site"
          description: "Start all other nodes, and check this node's disk and log."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DiskFull
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="disk_full"})
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"DirectoryNotServed|ReplicaStalled"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 30s
        labels: { severity: critical, condition: disk_full }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a disk is full"
          description: "Remove what is not needed, or enlarge the disk. `tidemark df` shows what takes the space."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ControlStreamFull
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="control_stream_full"})
        for: 5m
        labels: { severity: critical, condition: control_stream_full }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a control stream fills up and cannot be compacted, and once it is full no directory is assigned to a node"
          description: "Run `tidemark status`, which names the cause: outdated users of an external NATS server, or a notifier that does not run."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DiskFilling
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="disk_filling"})
        for: 5m
        labels: { severity: warning, condition: disk_filling }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a disk is nearly full, or will be soon at the present rate"
          description: "Remove what is not needed, or enlarge the disk. `tidemark df` shows what takes the space."
          runbook: docs/operate/monitoring.md#alerts
      - alert: TimeoutsDiffer
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="timeouts_differ"})
        for: 30m
        labels: { severity: warning, condition: timeouts_differ }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the nodes have different failure timeouts"
          description: "Restart them one by one with the same --failure-timeout."
          runbook: docs/operate/monitoring.md#alerts
      - alert: CertificateExpires
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="certificate_expires"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"CertificateExpires"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"CertificateExpires"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: warning, condition: certificate_expires }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a listener's certificate needs renewal"
          description: "Replace the certificate's files."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DeadLetters
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="dead_letters"})
        labels: { severity: warning, condition: dead_letters }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: events could not be delivered to a webhook"
          description: "Fix the receiver, then run `tidemark webhook dead retry --all`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: OldStore
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="old_store"})
        for: 1h
        labels: { severity: info, condition: old_store }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a node started from an outdated data folder, and has moved the outdated NATS store to another folder"
          description: "Delete the folder that status names, once `tidemark cluster nodes` shows that the node has caught up."
          runbook: docs/operate/monitoring.md#alerts
      - alert: NotifyFailing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="notify_failing"})
        for: 5m
        labels: { severity: warning, condition: notify_failing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: messages cannot be delivered to a receiver of --notify"
          description: "Repair the receiver, the network to it, or its URL. Then run `tidemark notify test`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: HeartbeatFailing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="heartbeat_failing"})
        for: 5m
        labels: { severity: warning, condition: heartbeat_failing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the last call of the --heartbeat URL has failed"
          description: "Repair that service, the network to it, or the URL. Then run `tidemark notify test`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ServerNotSyncing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="server_not_syncing"})
        labels: { severity: critical, condition: server_not_syncing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: an external NATS server does not sync every message, or is not checked, so a power cut can lose flushed writes"
          description: "Restart it with `sync_interval: always`, and name every server in --nats-monitor."
          runbook: docs/operate/monitoring.md#alerts
      - alert: StreamUnsafe
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="stream_unsafe"})
        labels: { severity: critical, condition: stream_unsafe }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a stream has too few replicas, or settings with which it drops messages"
          description: "Undo the change to the stream that status names."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ServerSilent
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="server_silent"})
        for: 1m
        labels: { severity: critical, condition: server_silent }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: an external NATS server is down or cut off, so one more fault can stop the site"
          description: "Start that server, or repair the network to it and to its monitoring port."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryNotServed
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="directory_not_served"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"DirectoryNotServed"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"DirectoryNotServed"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: critical, condition: directory_not_served }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a directory takes no writes at its primary"
          description: "Follow the advice of `tidemark status`, and check the disk and the log of its node."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ImageSetAside
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="image_quarantined"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ImageSetAside"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ImageSetAside"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: critical, condition: image_quarantined }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: an image is quarantined: this copy can apply no more entries to it"
          description: "Fix the cause that status names, then resync this copy. At a primary, first fail over to a replica."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReadErrors
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="image_unreadable"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReadErrors"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReadErrors"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: critical, condition: image_unreadable }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: blocks of an image are bad or unreadable, and are not repaired yet"
          description: "Check the disk. Bring back a copy that has the blocks, or overwrite the range that status names."
          runbook: docs/operate/monitoring.md#alerts
      - alert: VerifyMismatch
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="verify_mismatch"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"VerifyMismatch"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"VerifyMismatch"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: critical, condition: verify_mismatch }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a copy differs from its source"
          description: "Check disks and memory, then run `tidemark mirror verify --repair`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: WritesStranded
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="writes_stranded"})
        for: 1m
        labels: { severity: critical, condition: writes_stranded }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: acknowledged writes are missing from their directory, and only one node has them"
          description: "Copy what you need from the place that status names, then remove it."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryStalled
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="directory_stalled"})
        for: 1m
        labels: { severity: critical, condition: directory_stalled }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: no node hosts a directory"
          description: "Start a node that has its copy."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryError
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="directory_error"})
        for: 1m
        labels: { severity: critical, condition: directory_error }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a directory is in use but reports an error, such as two copies that follow under one name"
          description: "Follow the advice of `tidemark status`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: CopyFaulty
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="copy_faulty"})
        for: 5m
        labels: { severity: warning, condition: copy_faulty }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a copy inside the site is faulty or its node is gone, so one more fault may stop writes"
          description: "Bring the node or its disk back. `tidemark cluster status` says what is wrong."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DirectoryMoving
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="directory_moving"})
        for: 10m
        labels: { severity: warning, condition: directory_moving }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a directory or one of its copies is not where it should be yet"
          description: "Wait. If it lasts, `tidemark mirror dirmap` says what it waits for."
          runbook: docs/operate/monitoring.md#alerts
      - alert: JobPaused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="job_paused"})
        for: 1m
        labels: { severity: warning, condition: job_paused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: an error has paused a job"
          description: "Fix the cause, then resume or cancel the job."
          runbook: docs/operate/monitoring.md#alerts
      - alert: JournalNearlyFull
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="journal_nearly_full"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"JournalNearlyFull"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"JournalNearlyFull"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: critical, condition: journal_nearly_full }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a journal is nearly full"
          description: "Run `tidemark journal status` to see which copy it waits for."
          runbook: docs/operate/monitoring.md#alerts
      - alert: HistoryShrinking
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="history_nearly_full"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"HistoryShrinking"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"HistoryShrinking"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 10m
        labels: { severity: warning, condition: history_nearly_full }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a history is short of space, so its oldest part is dropped early"
          description: "Give it more space, or keep less, with `tidemark history set` at the primary."
          runbook: docs/operate/monitoring.md#alerts
      - alert: StrayFiles
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="stray_files"})
        for: 1m
        labels: { severity: warning, condition: stray_files }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a copy has data files that its meta.db does not list, as after an older meta.db was restored"
          description: "Put the newer meta.db back, or delete the files if all images are as they should be."
          runbook: docs/operate/monitoring.md#alerts
      - alert: CopiesDiffer
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="copies_differ"})
        labels: { severity: critical, condition: copies_differ }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a scrub has found copies that differ, and no majority tells which is right"
          description: "Check disks and memory. Write the ranges that status names again, then run `tidemark scrub`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: FilesLost
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="files_lost"})
        for: 1m
        labels: { severity: critical, condition: files_lost }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: files of a copy were deleted or replaced while in use, so only the running process still has them"
          description: "Do not stop that node, which writes them again by itself. Remove the obstacle if `tidemark status` names one."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ChecksumsLost
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="checksums_lost"})
        for: 1m
        labels: { severity: warning, condition: checksums_lost }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a file of checksums was missing, so the blocks of its layer are served unchecked"
          description: "Find out what has deleted it, then run `tidemark scrub`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ScrubOverdue
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="scrub_overdue"})
        for: 1h
        labels: { severity: warning, condition: scrub_overdue }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: no scrub of a directory has completed for much longer than its pool's interval"
          description: "Resume its scrub if that is paused, or run `tidemark scrub`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SnapshotOverdue
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="snapshot_overdue"})
        for: 5m
        labels: { severity: warning, condition: snapshot_overdue }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a schedule cannot take the snapshot that is due, so the last good one is older than it should be"
          description: "Remove the cause that `tidemark schedule list` names. The schedule tries again by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SnapshotUnfrozen
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="snapshot_unfrozen"})
        for: 5m
        labels: { severity: warning, condition: snapshot_unfrozen }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a schedule could not freeze the hosts for its last snapshot, which is therefore as a power cut would leave it"
          description: "Remove the cause that `tidemark status` names, and try it with `tidemark schedule run`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: BackupOverdue
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="backup_overdue"})
        for: 15m
        labels: { severity: warning, condition: backup_overdue }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the newest backup of a schedule that can be restored is too old, or the schedule cannot make, verify or remove its backups"
          description: "Remove the cause that `tidemark schedule list` names. The schedule tries again by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: BackupLagging
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="backup_lagging"})
        for: 5m
        labels: { severity: warning, condition: backup_lagging }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the newest moment of a continuous backup that can be restored is too old, or its expired moments cannot be removed"
          description: "Remove the cause that `tidemark status` names. The schedule catches up by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: BackupIncomplete
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="backup_incomplete"})
        for: 15m
        labels: { severity: warning, condition: backup_incomplete }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the backups of a schedule omit an image because of a quarantine, or because their snapshot lacks it"
          description: "End the quarantine as `tidemark status` says, and make a backup with `tidemark schedule run`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: BackupOmitsLocal
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="backup_omits_local"})
        for: 1d
        labels: { severity: info, condition: backup_omits_local }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the backups of a schedule omit a local image"
          description: "Nothing, for swap and scratch disks. Otherwise disable the image's feature `local`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: BackupDamaged
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="backup_damaged"})
        for: 1m
        labels: { severity: warning, condition: backup_damaged }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a verification or a restore has found backups in a repository that cannot be restored whole"
          description: "Make a new backup, which stores the lost data again if the images still have them. Remove the backups that `tidemark backup verify` still names then."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SplitBrain
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="split_brain"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"SplitBrain"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"SplitBrain"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: critical, condition: split_brain }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: two sites hold different histories of a directory"
          description: "Run the first command that `tidemark status` prints. It keeps the side that was promoted last or that guests use, or else shows both."
          runbook: docs/operate/monitoring.md#alerts
      - alert: PrimaryReplaced
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="primary_replaced"})
        labels: { severity: critical, condition: primary_replaced }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a former primary is back after a forced fail-over, takes no writes, and follows no site"
          description: "Run the fail-back that `tidemark status` prints. Until then, nothing is mirrored to that site."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaUnheard
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_unheard"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReplicaUnheard"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReplicaUnheard"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: critical, condition: replica_unheard }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a site that holds replicas is silent"
          description: "See the status of that site, whose replica may be paused or need a resync. Otherwise start the site, or repair the link."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaStalled
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_stalled"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReplicaStalled"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReplicaStalled"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: critical, condition: replica_stalled }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a replica does not follow its primary"
          description: "Check the link and each site up to the primary. If the primary's site is gone for good, run `tidemark failover --force` here."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaDisconnected
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_disconnected"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReplicaDisconnected"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReplicaDisconnected|ReplicaStalled"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 30s
        labels: { severity: critical, condition: replica_disconnected }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the journal no longer keeps what a replica needs"
          description: "Run `tidemark mirror resync --keep-refused` at the replica's site."
          runbook: docs/operate/monitoring.md#alerts
      - alert: RetentionStalled
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="retention_stalled"})
        for: 1m
        labels: { severity: warning, condition: retention_stalled }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a replica retains no new points, or has stopped replicating to keep those that it has"
          description: "Add space. Or make sure that the primary is not under attack, and retain less with `tidemark mirror set --retain`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: PeerUnreachable
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="peer_unreachable"})
        for: 1m
        labels: { severity: critical, condition: peer_unreachable }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: this site and a peer cannot reach each other in both directions"
          description: "Check that the peer runs, the network, and the address that each site advertises."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SynchronousWaiting
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="synchronous_waiting"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"SynchronousWaiting"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"SynchronousWaiting"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 30s
        labels: { severity: critical, condition: synchronous_waiting }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: flushes wait for another site"
          description: "Bring a replica back, or let the primary answer flushes alone with `tidemark mirror set --synchronous --when-away degrade`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: SynchronousDegraded
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="synchronous_degraded"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"SynchronousDegraded"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"SynchronousDegraded"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 30s
        labels: { severity: critical, condition: synchronous_degraded }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: flushes of a synchronous directory are safe at one site only"
          description: "Bring a replica back."
          runbook: docs/operate/monitoring.md#alerts
      - alert: CopySyncing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="copy_syncing"})
        for: 6h
        labels: { severity: warning, condition: copy_syncing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a copy is still being made, so it cannot replace its source yet"
          description: "Wait. If it lasts, check the link, the disk and the bandwidth limit."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaBehind
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_lagging"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReplicaBehind"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReplicaBehind|RPOExceeded"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: warning, condition: replica_lagging }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a replica lags more than is allowed"
          description: "Check the link and the replica's disk."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaMissing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_missing"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"ReplicaMissing"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"ReplicaMissing"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 5m
        labels: { severity: warning, condition: replica_missing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a directory of a mirrored pool has no replica"
          description: "Run `tidemark mirror add` at the site that is to keep the replica."
          runbook: docs/operate/monitoring.md#alerts
      - alert: PrimaryMissing
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="primary_missing"})
        for: 5m
        labels: { severity: warning, condition: primary_missing }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a directory was demoted, and no site is its primary"
          description: "Run `tidemark mirror promote` at the site that is to take writes."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ReplicaEnded
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="replica_ended"})
        for: 5m
        labels: { severity: warning, condition: replica_ended }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the primary has removed a directory, and its replica here may still hold data"
          description: "Keep the copy with `tidemark mirror keep`, free it with `tidemark mirror remove --ended`, or revive it with `tidemark mirror promote --force`. That applies the removals that `--delay` has held back, so export the images first."
          runbook: docs/operate/monitoring.md#alerts
      - alert: MirroringEnded
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="mirroring_ended"})
        labels: { severity: warning, condition: mirroring_ended }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a peer has ended the mirroring of a pool"
          description: "Import a new token, or remove the peer here too."
          runbook: docs/operate/monitoring.md#alerts
      - alert: WritesLost
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="writes_lost"})
        labels: { severity: critical, condition: writes_lost }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: an image lacks writes that a gateway has answered, as after a forced fail-over, so its guest gets errors"
          description: "Stop the guest, run `tidemark client clear` for the image, and check its file system when it starts."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DiskRefused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="disk_refused"})
        for: 1m
        labels: { severity: critical, condition: disk_refused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a gateway refuses a guest's disk, because the image was renamed, or the site is older than what the gateway has served"
          description: "Give the image its name back, or restart the guest. After a restore of the site, shut the guests down and run `tidemark gateway forget`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ClientAwaited
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="client_awaited"})
        for: 5m
        labels: { severity: warning, condition: client_awaited }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a gateway is away, and may hold answered writes that the directory lacks"
          description: "Start the gateway, or evict it if it is gone for good."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ClientEvicted
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="client_evicted"})
        for: 1m
        labels: { severity: warning, condition: client_evicted }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a running gateway was evicted from an image, so its guest gets errors"
          description: "Restart the guest, or stop it and run `tidemark client clear` for the image."
          runbook: docs/operate/monitoring.md#alerts
      - alert: WritesRefused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="writes_refused"})
          unless on (job, site, directory) group by (job, site) (
            last_over_time(ALERTS{alertname=~"WritesRefused"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"WritesRefused"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        labels: { severity: warning, condition: writes_refused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: writes of a gateway, or of a node that wrote without a quorum (a soft master), were refused and kept in a conflict image"
          description: "Copy what you need from the conflict image, remove it, and follow the advice of `tidemark status`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ConflictImage
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="conflict_image"})
          unless on (job, site, directory) (
            last_over_time(ALERTS{alertname=~"WritesRefused"}[1m])
              * on (job, instance) group_left (site) tidemark_node_info)
        for: 1m
        labels: { severity: warning, condition: conflict_image }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a conflict image holds writes that its image lacks"
          description: "Copy what you need from it, then remove it."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ClientRefused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="client_refused"})
        for: 5m
        labels: { severity: warning, condition: client_refused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a gateway cannot use another of its sites, so its guests would not survive a fail-over"
          description: "Check the network to that site, and that the gateway has a key for it and its certificate authority. The gateway's log has the cause."
          runbook: docs/operate/monitoring.md#alerts
      - alert: ClientAway
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="client_away"})
        for: 1d
        labels: { severity: info, condition: client_away }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a gateway is away, and holds no writes"
          description: "Start it, or clear it if it is gone for good."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DrillFailed
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="drill_failed"})
        labels: { severity: warning, condition: drill_failed }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the last drill of a recovery plan failed, or never reported a result"
          description: "Read the drill's report, remove the cause, and run the drill again."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DrillOverdue
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="drill_overdue"})
        labels: { severity: warning, condition: drill_overdue }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the last drill of a recovery plan is too long ago"
          description: "Run the drill, and check its timer. If the plan is retired, run `tidemark drill forget`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestDiskUnprotected
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_disk_unprotected"})
        for: 5m
        labels: { severity: warning, condition: guest_disk_unprotected }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a protected guest has a disk outside its directory, which a fail-over would lack"
          description: "Run `guest protect` for it again at its hypervisor, or detach the disk."
          runbook: docs/operate/monitoring.md#alerts
      - alert: DrillLeftovers
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="drill_leftovers"})
        for: 1d
        labels: { severity: info, condition: drill_leftovers }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: clones of a drill that is over still take space"
          description: "Run the drill again, which removes them."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestRunsTwice
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_runs_twice"})
        labels: { severity: critical, condition: guest_runs_twice }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest runs at two hosts, and only one of them can keep its writes"
          description: "Decide which to keep, and power the other off. `tidemark status` has the command for each choice."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestUnprotected
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_unprotected"})
        for: 1m
        labels: { severity: critical, condition: guest_unprotected }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest's domain was undefined, or defined without its directory, so a fail-over would start a stale copy"
          description: "Bring the guest back with `guest start`, or retire it."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestNotResumed
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_not_resumed"})
        labels: { severity: critical, condition: guest_not_resumed }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest is paused, and is never resumed, because its disks may have changed since"
          description: "Power the guest off, and start it again."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestNotStarted
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_not_started"})
        for: 1m
        labels: { severity: critical, condition: guest_not_started }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the start of a guest has failed, as for lack of a new generation ID, and is not tried again"
          description: "Run `guest start` at its host. That starts the guest, or says what is in the way."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestReloadUnfinished
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_reload_unfinished"})
        for: 1m
        labels: { severity: critical, condition: guest_reload_unfinished }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest is off, because its reload was interrupted or could not restore it"
          description: "Run `guest reload` again at its host. That restores the guest, or says what is in the way."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestLeftOff
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_left_off"})
        for: 1m
        labels: { severity: critical, condition: guest_left_off }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest is off, because a move or a rollback has stopped it and has not started it again"
          description: "Repeat that command, or run `guest start` at the guest's host."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestMoveUnfinished
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_move_unfinished"})
        labels: { severity: critical, condition: guest_move_unfinished }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest is paused, because its migration was interrupted"
          description: "Repeat the live move. It finds out at which host the guest goes on."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestPausesAgain
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_pauses_again"})
        labels: { severity: critical, condition: guest_pauses_again }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest pauses again as soon as it is resumed"
          description: "Repair the image that status names, or boot the guest with errors reported."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestIOErrors
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_io_errors"})
        labels: { severity: critical, condition: guest_io_errors }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: I/O errors have reached a guest"
          description: "Shut the guest down, start it again, and check its file systems."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestPaused
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_paused"})
        for: 1m
        labels: { severity: warning, condition: guest_paused }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest is paused until its disks answer again"
          description: "Bring back its gateway or its site, or make room. It then resumes by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestAwaitsSite
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_awaits_site"})
        for: 1m
        labels: { severity: warning, condition: guest_awaits_site }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the start of a guest waits for its gateway or its site"
          description: "Start them. The guest then starts by itself."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestAwaitsPeers
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_awaits_peers"})
        for: 1m
        labels: { severity: warning, condition: guest_awaits_peers }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: the start of a guest waits for other sites, which may have taken it over"
          description: "Repair the link. If you know that the guest runs nowhere else, use `guest start`."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestApart
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_apart"})
        for: 5m
        labels: { severity: warning, condition: guest_apart }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a live move has migrated a guest, but its disks are still at the other site"
          description: "Repeat the live move. Until then, the guest needs both hosts and the link."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestUnclaimed
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_unclaimed"})
        for: 5m
        labels: { severity: warning, condition: guest_unclaimed }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest runs, but would not be resumed after a pause, because its gateway has no tether on one of its disks"
          description: "Shut the guest down, and start it again. It must use a gateway in the PID namespace of its qemu."
          runbook: docs/operate/monitoring.md#alerts
      - alert: GuestUnwatched
        expr: |-
          max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition="guest_unwatched"})
        for: 5m
        labels: { severity: warning, condition: guest_unwatched }
        annotations:
          summary: "{{ $labels.subject }} at {{ $labels.site }}: a guest's hypervisor has stopped reporting, so the guest may be off, paused or unprotected"
          description: "Check that host, its libvirt, and `tidemark-guest-watch.service` there."
          runbook: docs/operate/monitoring.md#alerts
