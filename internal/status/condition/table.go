package condition

import (
	"slices"
	"time"
)

// The conditions of the site, its nodes and its NATS servers.
const (
	QuorumLost         Name = "quorum_lost"
	MonitoringBlind    Name = "monitoring_blind"
	SiteRestored       Name = "site_restored"
	GuestbookDamaged   Name = "guestbook_damaged"
	GateDown           Name = "gate_down"
	StoreDamaged       Name = "store_damaged"
	ServerNotSyncing   Name = "server_not_syncing"
	StreamUnsafe       Name = "stream_unsafe"
	ServerSilent       Name = "server_silent"
	LimitReached       Name = "limit_reached"
	CertificateRefused Name = "certificate_refused"
	NodeSilent         Name = "node_silent"
	NotListening       Name = "not_listening"
	LinkBroken         Name = "link_broken"
	ServerNotVoting    Name = "server_not_voting"
	DiskFull           Name = "disk_full"
	DiskFilling        Name = "disk_filling"
	ControlStreamFull  Name = "control_stream_full"
	TimeoutsDiffer     Name = "timeouts_differ"
	CertificateExpires Name = "certificate_expires"
	DeadLetters        Name = "dead_letters"
	NotifyFailing      Name = "notify_failing"
	HeartbeatFailing   Name = "heartbeat_failing"
	OldStore           Name = "old_store"
)

// The conditions of a directory and its copies at this site.
const (
	DirectoryNotServed Name = "directory_not_served"
	ImageQuarantined   Name = "image_quarantined"
	ImageUnreadable    Name = "image_unreadable"
	VerifyMismatch     Name = "verify_mismatch"
	CopiesDiffer       Name = "copies_differ"
	WritesStranded     Name = "writes_stranded"
	DirectoryStalled   Name = "directory_stalled"
	DirectoryError     Name = "directory_error"
	CopyFaulty         Name = "copy_faulty"
	DirectoryMoving    Name = "directory_moving"
	JobPaused          Name = "job_paused"
	JournalNearlyFull  Name = "journal_nearly_full"
	HistoryNearlyFull  Name = "history_nearly_full"
	StrayFiles         Name = "stray_files"
	FilesLost          Name = "files_lost"
	ChecksumsLost      Name = "checksums_lost"
	ScrubOverdue       Name = "scrub_overdue"
	SnapshotOverdue    Name = "snapshot_overdue"
	SnapshotUnfrozen   Name = "snapshot_unfrozen"
	BackupOverdue      Name = "backup_overdue"
	BackupLagging      Name = "backup_lagging"
	BackupIncomplete   Name = "backup_incomplete"
	BackupOmitsLocal   Name = "backup_omits_local"
	BackupDamaged      Name = "backup_damaged"
)

// The conditions between sites.
const (
	SplitBrain          Name = "split_brain"
	PrimaryReplaced     Name = "primary_replaced"
	ReplicaUnheard      Name = "replica_unheard"
	ReplicaStalled      Name = "replica_stalled"
	ReplicaDisconnected Name = "replica_disconnected"
	RetentionStalled    Name = "retention_stalled"
	PeerUnreachable     Name = "peer_unreachable"
	SynchronousWaiting  Name = "synchronous_waiting"
	SynchronousDegraded Name = "synchronous_degraded"
	CopySyncing         Name = "copy_syncing"
	ReplicaLagging      Name = "replica_lagging"
	ReplicaMissing      Name = "replica_missing"
	PrimaryMissing      Name = "primary_missing"
	ReplicaEnded        Name = "replica_ended"
	MirroringEnded      Name = "mirroring_ended"
)

// The conditions of gateways and programs, as their directories see them.
const (
	WritesLost    Name = "writes_lost"
	DiskRefused   Name = "disk_refused"
	ClientAwaited Name = "client_awaited"
	ClientEvicted Name = "client_evicted"
	WritesRefused Name = "writes_refused"
	ConflictImage Name = "conflict_image"
	ClientRefused Name = "client_refused"
	ClientAway    Name = "client_away"
)

// The conditions of guests and recovery plans.
const (
	DrillFailed           Name = "drill_failed"
	DrillOverdue          Name = "drill_overdue"
	DrillLeftovers        Name = "drill_leftovers"
	GuestDiskUnprotected  Name = "guest_disk_unprotected"
	GuestUnprotected      Name = "guest_unprotected"
	GuestRunsTwice        Name = "guest_runs_twice"
	GuestPaused           Name = "guest_paused"
	GuestNotResumed       Name = "guest_not_resumed"
	GuestNotStarted       Name = "guest_not_started"
	GuestPausesAgain      Name = "guest_pauses_again"
	GuestIOErrors         Name = "guest_io_errors"
	GuestAwaitsSite       Name = "guest_awaits_site"
	GuestAwaitsPeers      Name = "guest_awaits_peers"
	GuestReloadUnfinished Name = "guest_reload_unfinished"
	GuestLeftOff          Name = "guest_left_off"
	GuestMoveUnfinished   Name = "guest_move_unfinished"
	GuestApart            Name = "guest_apart"
	GuestUnclaimed        Name = "guest_unclaimed"
	GuestUnwatched        Name = "guest_unwatched"
)

// The conditions that a site cannot report. See [Condition.ShownAs] for what it reports instead.
const (
	ProcessDown    Name = "process_down"
	GatewayLoss    Name = "gateway_loss"
	GatewayRefused Name = "gateway_refused"
	GatewayCutOff  Name = "gateway_cut_off"
)

// All returns the list.
func All() []Condition {
	return slices.Concat(
		siteRows(), receiverRows(), natsRows(), directoryRows(), scrubRows(), scheduleRows(), mirrorRows(), clientRows(), guestRows(),
		hypervisorRows(), processRows(),
	)
}

func siteRows() []Condition {
	return []Condition{{
		Name: QuorumLost, Rank: Grave, From: Map, Alert: "QuorumLost", For: 30 * time.Second,
		Summary: "too few nodes or masters vote, so nothing is written",
		Do:      "Start the missing nodes, or repair the network between them.",
	}, {
		Name: MonitoringBlind, Rank: Grave, From: Map, Alert: "MonitoringBlind", For: time.Minute,
		Summary: "the site cannot be assessed, so other problems go unreported",
		Do:      "Start the policy service and the notifier of a node, and check that they reach NATS.",
	}, {
		Name: SiteRestored, Rank: Grave, From: Nodes, Alert: "SiteRestored",
		Summary: "the site's data has gone back in time, as after a restore from a backup, and a site with keys now keeps out the revoked keys and removed peers in it",
		Do:      "Run `tidemark access compare`, and undo or accept what it lists.",
	}, {
		Name: GuestbookDamaged, Rank: Broken, From: Nodes, Alert: "GuestbookDamaged",
		Summary: "a guestbook was damaged, and the new one does not know which keys and peers were revoked before",
		Do:      "Check that host's disk. If you have just restored the site, check its keys and peers. Then run `tidemark access compare --accept`.",
	}, {
		Name: GateDown, Rank: Grave, From: Nodes, Alert: "GateDown", For: time.Minute,
		Summary: "no gate keeps the users of an external NATS server current, so it admits revoked keys and refuses new ones",
		Do:      "Start `tidemark-gate.service` at that server's host. If it runs, read its log and the server's.",
	}, {
		Name: StoreDamaged, Rank: Grave, From: Nodes, Alert: "StoreDamaged",
		Summary: "blocks of a NATS store were damaged",
		Do:      "Check that node's disk, then remove the folder that status names.",
	}, {
		Name: LimitReached, Rank: Grave, From: Nodes, Alert: "LimitReached", For: time.Minute,
		Summary: "a process is running out of open files or connections",
		Do:      "Raise its limit of open files, and start it again.",
	}, {
		Name: NotListening, Rank: Grave, From: Nodes, Alert: "NotListening", For: time.Minute,
		Summary: "the site has started without the name or address of --listen, so other hosts cannot reach it",
		Do:      "Repair the host's network or name server. The site keeps trying, and serves its own host meanwhile.",
	}, {
		Name: CertificateRefused, Rank: Grave, From: Nodes, Alert: "CertificateRefused",
		Summary: "clients refuse a listener's certificate",
		Do:      "Replace the certificate's files.",
	}, {
		Name: NodeSilent, Rank: Broken, From: Map, Alert: "NodeSilent", For: time.Minute,
		Summary: "a service of a node does not answer",
		Do:      "Check the host and its log. The node rejoins by itself.",
	}, {
		Name: LinkBroken, Rank: Broken, From: Nodes, Alert: "LinkBroken", For: time.Minute,
		Summary: "two nodes of a cluster do not reach each other, so one more fault can stop the site",
		Do:      "Repair the network between their --cluster-listen addresses. They reconnect by themselves.",
	}, {
		Name: ServerNotVoting, Rank: Broken, From: Nodes, Alert: "ServerNotVoting", For: time.Minute,
		Summary: "a node's NATS server does not vote or does not catch up, so one more fault can stop the site",
		Do:      "Start all other nodes, and check this node's disk and log.",
	}, {
		Name: DiskFull, Rank: Broken, From: Hosts, Alert: "DiskFull", For: 30 * time.Second, Overlaps: []string{"DirectoryNotServed", "ReplicaStalled"},
		Summary: "a disk is full",
		Do:      "Remove what is not needed, or enlarge the disk. `tidemark df` shows what takes the space.",
	}, {
		Name: ControlStreamFull, Rank: Broken, From: Map, Alert: "ControlStreamFull", For: 5 * time.Minute,
		Summary: "a control stream fills up and cannot be compacted, and once it is full no directory is assigned to a node",
		Do:      "Run `tidemark status`, which names the cause: outdated users of an external NATS server, or a notifier that does not run.",
	}, {
		Name: DiskFilling, Rank: Lagging, From: Hosts, Alert: "DiskFilling", For: 5 * time.Minute,
		Summary: "a disk is nearly full, or will be soon at the present rate",
		Do:      "Remove what is not needed, or enlarge the disk. `tidemark df` shows what takes the space.",
	}, {
		Name: TimeoutsDiffer, Rank: Lagging, From: Map, Alert: "TimeoutsDiffer", For: 30 * time.Minute,
		Summary: "the nodes have different failure timeouts",
		Do:      "Restart them one by one with the same --failure-timeout.",
	}, {
		Name: CertificateExpires, Rank: Undelivered, From: Nodes, Alert: "CertificateExpires",
		Summary: "a listener's certificate needs renewal",
		Do:      "Replace the certificate's files.",
	}, {
		Name: DeadLetters, Rank: Undelivered, From: Webhooks, Alert: "DeadLetters",
		Summary: "events could not be delivered to a webhook",
		Do:      "Fix the receiver, then run `tidemark webhook dead retry --all`.",
	}, {
		Name: OldStore, Rank: Noted, From: Nodes, Alert: "OldStore", For: time.Hour,
		Summary: "a node started from an outdated data folder, and has moved the outdated NATS store to another folder",
		Do:      "Delete the folder that status names, once `tidemark cluster nodes` shows that the node has caught up.",
	}}
}

func receiverRows() []Condition {
	return []Condition{{
		Name: NotifyFailing, Rank: Undelivered, From: Receivers, Alert: "NotifyFailing", For: 5 * time.Minute,
		Summary: "messages cannot be delivered to a receiver of --notify",
		Do:      "Repair the receiver, the network to it, or its URL. Then run `tidemark notify test`.",
	}, {
		Name: HeartbeatFailing, Rank: Undelivered, From: Receivers, Alert: "HeartbeatFailing", For: 5 * time.Minute,
		Summary: "the last call of the --heartbeat URL has failed",
		Do:      "Repair that service, the network to it, or the URL. Then run `tidemark notify test`.",
	}}
}

func natsRows() []Condition {
	return []Condition{{
		Name: ServerNotSyncing, Rank: Grave, From: Hosts, Alert: "ServerNotSyncing",
		Summary: "an external NATS server does not sync every message, or is not checked, so a power cut can lose flushed writes",
		Do:      "Restart it with `sync_interval: always`, and name every server in --nats-monitor.",
	}, {
		Name: StreamUnsafe, Rank: Grave, From: Hosts, Alert: "StreamUnsafe",
		Summary: "a stream has too few replicas, or settings with which it drops messages",
		Do:      "Undo the change to the stream that status names.",
	}, {
		Name: ServerSilent, Rank: Broken, From: Hosts, Alert: "ServerSilent", For: time.Minute,
		Summary: "an external NATS server is down or cut off, so one more fault can stop the site",
		Do:      "Start that server, or repair the network to it and to its monitoring port.",
	}}
}

func scrubRows() []Condition {
	return []Condition{{
		Name: CopiesDiffer, Rank: Grave, From: Hosts, Alert: "CopiesDiffer",
		Summary: "a scrub has found copies that differ, and no majority tells which is right",
		Do:      "Check disks and memory. Write the ranges that status names again, then run `tidemark scrub`.",
	}, {
		Name: FilesLost, Rank: Grave, From: Hosts, Alert: "FilesLost", For: time.Minute,
		Summary: "files of a copy were deleted or replaced while in use, so only the running process still has them",
		Do:      "Do not stop that node, which writes them again by itself. Remove the obstacle if `tidemark status` names one.",
	}, {
		Name: ChecksumsLost, Rank: Lagging, From: Hosts, Alert: "ChecksumsLost", For: time.Minute,
		Summary: "a file of checksums was missing, so the blocks of its layer are served unchecked",
		Do:      "Find out what has deleted it, then run `tidemark scrub`.",
	}, {
		Name: ScrubOverdue, Rank: Undelivered, From: Hosts, Alert: "ScrubOverdue", For: time.Hour,
		Summary: "no scrub of a directory has completed for much longer than its pool's interval",
		Do:      "Resume its scrub if that is paused, or run `tidemark scrub`.",
	}}
}

func scheduleRows() []Condition {
	return []Condition{{
		Name: SnapshotOverdue, Rank: Lagging, From: Hosts, Alert: "SnapshotOverdue", For: 5 * time.Minute,
		Summary: "a schedule cannot take the snapshot that is due, so the last good one is older than it should be",
		Do:      "Remove the cause that `tidemark schedule list` names. The schedule tries again by itself.",
	}, {
		Name: SnapshotUnfrozen, Rank: Lagging, From: Hosts, Alert: "SnapshotUnfrozen", For: 5 * time.Minute,
		Summary: "a schedule could not freeze the hosts for its last snapshot, which is therefore as a power cut would leave it",
		Do:      "Remove the cause that `tidemark status` names, and try it with `tidemark schedule run`.",
	}, {
		Name: BackupOverdue, Rank: Lagging, From: Hosts, Alert: "BackupOverdue", For: 15 * time.Minute,
		Summary: "the newest backup of a schedule that can be restored is too old, or the schedule cannot make, verify or remove its backups",
		Do:      "Remove the cause that `tidemark schedule list` names. The schedule tries again by itself.",
	}, {
		Name: BackupLagging, Rank: Lagging, From: Hosts, Alert: "BackupLagging", For: 5 * time.Minute,
		Summary: "the newest moment of a continuous backup that can be restored is too old, or its expired moments cannot be removed",
		Do:      "Remove the cause that `tidemark status` names. The schedule catches up by itself.",
	}, {
		Name: BackupIncomplete, Rank: Lagging, From: Hosts, Alert: "BackupIncomplete", For: 15 * time.Minute,
		Summary: "the backups of a schedule omit an image because of a quarantine, or because their snapshot lacks it",
		Do:      "End the quarantine as `tidemark status` says, and make a backup with `tidemark schedule run`.",
	}, {
		Name: BackupOmitsLocal, Rank: Noted, From: Hosts, Alert: "BackupOmitsLocal", For: 24 * time.Hour,
		Summary: "the backups of a schedule omit a local image",
		Do:      "Nothing, for swap and scratch disks. Otherwise disable the image's feature `local`.",
	}, {
		Name: BackupDamaged, Rank: Lagging, From: Hosts, Alert: "BackupDamaged", For: time.Minute,
		Summary: "a verification or a restore has found backups in a repository that cannot be restored whole",
		Do:      "Make a new backup, which stores the lost data again if the images still have them. Remove the backups that `tidemark backup verify` still names then.",
	}}
}

func directoryRows() []Condition {
	return []Condition{{
		Name: DirectoryNotServed, Rank: Grave, From: Hosts, Alert: "DirectoryNotServed", For: time.Minute,
		Summary: "a directory takes no writes at its primary",
		Do:      "Follow the advice of `tidemark status`, and check the disk and the log of its node.",
	}, {
		Name: ImageQuarantined, Rank: Grave, From: Hosts, Alert: "ImageSetAside",
		Summary: "an image is quarantined: this copy can apply no more entries to it",
		Do:      "Fix the cause that status names, then resync this copy. At a primary, first fail over to a replica.",
	}, {
		Name: ImageUnreadable, Rank: Grave, From: Hosts, Alert: "ReadErrors",
		Summary: "blocks of an image are bad or unreadable, and are not repaired yet",
		Do:      "Check the disk. Bring back a copy that has the blocks, or overwrite the range that status names.",
	}, {
		Name: VerifyMismatch, Rank: Grave, From: Hosts, Alert: "VerifyMismatch",
		Summary: "a copy differs from its source",
		Do:      "Check disks and memory, then run `tidemark mirror verify --repair`.",
	}, {
		Name: WritesStranded, Rank: Grave, From: Hosts, Alert: "WritesStranded", For: time.Minute,
		Summary: "acknowledged writes are missing from their directory, and only one node has them",
		Do:      "Copy what you need from the place that status names, then remove it.",
	}, {
		Name: DirectoryStalled, Rank: Broken, From: Map, Alert: "DirectoryStalled", For: time.Minute,
		Summary: "no node hosts a directory",
		Do:      "Start a node that has its copy.",
	}, {
		Name: DirectoryError, Rank: Broken, From: Hosts, Alert: "DirectoryError", For: time.Minute,
		Summary: "a directory is in use but reports an error, such as two copies that follow under one name",
		Do:      "Follow the advice of `tidemark status`.",
	}, {
		Name: CopyFaulty, Rank: Broken, From: Map, Alert: "CopyFaulty", For: 5 * time.Minute,
		Summary: "a copy inside the site is faulty or its node is gone, so one more fault may stop writes",
		Do:      "Bring the node or its disk back. `tidemark cluster status` says what is wrong.",
	}, {
		Name: DirectoryMoving, Rank: Moving, From: Map, Alert: "DirectoryMoving", For: 10 * time.Minute,
		Summary: "a directory or one of its copies is not where it should be yet",
		Do:      "Wait. If it lasts, `tidemark mirror dirmap` says what it waits for.",
	}, {
		Name: JobPaused, Rank: Moving, From: Hosts, Alert: "JobPaused", For: time.Minute,
		Summary: "an error has paused a job",
		Do:      "Fix the cause, then resume or cancel the job.",
	}, {
		Name: JournalNearlyFull, Rank: Lagging, From: Hosts, Alert: "JournalNearlyFull", For: time.Minute,
		Summary: "a journal is nearly full",
		Do:      "Run `tidemark journal status` to see which copy it waits for.",
	}, {
		Name: HistoryNearlyFull, Rank: Undelivered, From: Hosts, Alert: "HistoryShrinking", For: 10 * time.Minute,
		Summary: "a history is short of space, so its oldest part is dropped early",
		Do:      "Give it more space, or keep less, with `tidemark history set` at the primary.",
	}, {
		Name: StrayFiles, Rank: Undelivered, From: Hosts, Alert: "StrayFiles", For: time.Minute,
		Summary: "a copy has data files that its meta.db does not list, as after an older meta.db was restored",
		Do:      "Put the newer meta.db back, or delete the files if all images are as they should be.",
	}}
}

func mirrorRows() []Condition {
	return []Condition{{
		Name: SplitBrain, Rank: Grave, From: Hosts, Alert: "SplitBrain",
		Summary: "two sites hold different histories of a directory",
		Do:      "Run the first command that `tidemark status` prints. It keeps the side that was promoted last or that guests use, or else shows both.",
	}, {
		Name: PrimaryReplaced, Rank: Broken, From: Hosts, Alert: "PrimaryReplaced",
		Summary: "a former primary is back after a forced fail-over, takes no writes, and follows no site",
		Do:      "Run the fail-back that `tidemark status` prints. Until then, nothing is mirrored to that site.",
	}, {
		Name: ReplicaUnheard, Rank: Broken, From: Hosts, Alert: "ReplicaUnheard", For: time.Minute,
		Summary: "a site that holds replicas is silent",
		Do:      "See the status of that site, whose replica may be paused or need a resync. Otherwise start the site, or repair the link.",
	}, {
		Name: ReplicaStalled, Rank: Broken, From: Hosts, Alert: "ReplicaStalled", For: time.Minute,
		Summary: "a replica does not follow its primary",
		Do:      "Check the link and each site up to the primary. If the primary's site is gone for good, run `tidemark failover --force` here.",
	}, {
		Name: ReplicaDisconnected, Rank: Broken, From: Hosts, Alert: "ReplicaDisconnected", For: 30 * time.Second, Overlaps: []string{"ReplicaStalled"},
		Summary: "the journal no longer keeps what a replica needs",
		Do:      "Run `tidemark mirror resync --keep-refused` at the replica's site.",
	}, {
		Name: RetentionStalled, Rank: Lagging, From: Hosts, Alert: "RetentionStalled", For: time.Minute,
		Summary: "a replica retains no new points, or has stopped replicating to keep those that it has",
		Do:      "Add space. Or make sure that the primary is not under attack, and retain less with `tidemark mirror set --retain`.",
	}, {
		Name: PeerUnreachable, Rank: Broken, From: Peers, Alert: "PeerUnreachable", For: time.Minute,
		Summary: "this site and a peer cannot reach each other in both directions",
		Do:      "Check that the peer runs, the network, and the address that each site advertises.",
	}, {
		Name: SynchronousWaiting, Rank: Broken, From: Hosts, Alert: "SynchronousWaiting", For: 30 * time.Second,
		Summary: "flushes wait for another site",
		Do:      "Bring a replica back, or let the primary answer flushes alone with `tidemark mirror set --synchronous --when-away degrade`.",
	}, {
		Name: SynchronousDegraded, Rank: Broken, From: Hosts, Alert: "SynchronousDegraded", For: 30 * time.Second,
		Summary: "flushes of a synchronous directory are safe at one site only",
		Do:      "Bring a replica back.",
	}, {
		Name: CopySyncing, Rank: Busy, From: Hosts, Alert: "CopySyncing", For: 6 * time.Hour,
		Summary: "a copy is still being made, so it cannot replace its source yet",
		Do:      "Wait. If it lasts, check the link, the disk and the bandwidth limit.",
	}, {
		Name: ReplicaLagging, Rank: Lagging, From: Hosts, Alert: "ReplicaBehind", For: time.Minute, Overlaps: []string{"RPOExceeded"},
		Summary: "a replica lags more than is allowed",
		Do:      "Check the link and the replica's disk.",
	}, {
		Name: ReplicaMissing, Rank: Lagging, From: Hosts, Alert: "ReplicaMissing", For: 5 * time.Minute,
		Summary: "a directory of a mirrored pool has no replica",
		Do:      "Run `tidemark mirror add` at the site that is to keep the replica.",
	}, {
		Name: PrimaryMissing, Rank: Lagging, From: Hosts, Alert: "PrimaryMissing", For: 5 * time.Minute,
		Summary: "a directory was demoted, and no site is its primary",
		Do:      "Run `tidemark mirror promote` at the site that is to take writes.",
	}, {
		Name: ReplicaEnded, Rank: Undelivered, From: Hosts, Alert: "ReplicaEnded", For: 5 * time.Minute,
		Summary: "the primary has removed a directory, and its replica here may still hold data",
		Do:      "Keep the copy with `tidemark mirror keep`, free it with `tidemark mirror remove --ended`, or revive it with `tidemark mirror promote --force`. That applies the removals that `--delay` has held back, so export the images first.",
	}, {
		Name: MirroringEnded, Rank: Undelivered, From: Peers, Alert: "MirroringEnded",
		Summary: "a peer has ended the mirroring of a pool",
		Do:      "Import a new token, or remove the peer here too.",
	}}
}

func clientRows() []Condition {
	return []Condition{{
		Name: WritesLost, Rank: Grave, From: Hosts, Alert: "WritesLost",
		Summary: "an image lacks writes that a gateway has answered, as after a forced fail-over, so its guest gets errors",
		Do:      "Stop the guest, run `tidemark client clear` for the image, and check its file system when it starts.",
	}, {
		Name: DiskRefused, Rank: Broken, From: Hosts, Alert: "DiskRefused", For: time.Minute,
		Summary: "a gateway refuses a guest's disk, because the image was renamed, or the site is older than what the gateway has served",
		Do:      "Give the image its name back, or restart the guest. After a restore of the site, shut the guests down and run `tidemark gateway forget`.",
	}, {
		Name: ClientAwaited, Rank: Busy, From: Hosts, Alert: "ClientAwaited", For: 5 * time.Minute,
		Summary: "a gateway is away, and may hold answered writes that the directory lacks",
		Do:      "Start the gateway, or evict it if it is gone for good.",
	}, {
		Name: ClientEvicted, Rank: Lagging, From: Hosts, Alert: "ClientEvicted", For: time.Minute,
		Summary: "a running gateway was evicted from an image, so its guest gets errors",
		Do:      "Restart the guest, or stop it and run `tidemark client clear` for the image.",
	}, {
		Name: WritesRefused, Rank: Lagging, From: Hosts, Alert: "WritesRefused",
		Summary: "writes of a gateway, or of a node that wrote without a quorum (a soft master), were refused and kept in a conflict image",
		Do:      "Copy what you need from the conflict image, remove it, and follow the advice of `tidemark status`.",
	}, {
		Name: ConflictImage, Rank: Lagging, From: Hosts, Alert: "ConflictImage", For: time.Minute, Overlaps: []string{"WritesRefused"},
		Summary: "a conflict image holds writes that its image lacks",
		Do:      "Copy what you need from it, then remove it.",
	}, {
		Name: ClientRefused, Rank: Lagging, From: Hosts, Alert: "ClientRefused", For: 5 * time.Minute,
		Summary: "a gateway cannot use another of its sites, so its guests would not survive a fail-over",
		Do:      "Check the network to that site, and that the gateway has a key for it and its certificate authority. The gateway's log has the cause.",
	}, {
		Name: ClientAway, Rank: Noted, From: Hosts, Alert: "ClientAway", For: 24 * time.Hour,
		Summary: "a gateway is away, and holds no writes",
		Do:      "Start it, or clear it if it is gone for good.",
	}}
}

func guestRows() []Condition {
	return []Condition{{
		Name: DrillFailed, Rank: Lagging, From: Map, Alert: "DrillFailed",
		Summary: "the last drill of a recovery plan failed, or never reported a result",
		Do:      "Read the drill's report, remove the cause, and run the drill again.",
	}, {
		Name: DrillOverdue, Rank: Lagging, From: Map, Alert: "DrillOverdue",
		Summary: "the last drill of a recovery plan is too long ago",
		Do:      "Run the drill, and check its timer. If the plan is retired, run `tidemark drill forget`.",
	}, {
		Name: GuestDiskUnprotected, Rank: Lagging, From: Hosts, Alert: "GuestDiskUnprotected", For: 5 * time.Minute,
		Summary: "a protected guest has a disk outside its directory, which a fail-over would lack",
		Do:      "Run `guest protect` for it again at its hypervisor, or detach the disk.",
	}, {
		Name: DrillLeftovers, Rank: Noted, From: Map, Alert: "DrillLeftovers", For: 24 * time.Hour,
		Summary: "clones of a drill that is over still take space",
		Do:      "Run the drill again, which removes them.",
	}}
}

func hypervisorRows() []Condition {
	return []Condition{{
		Name: GuestRunsTwice, Rank: Grave, From: Hosts, Alert: "GuestRunsTwice",
		Summary: "a guest runs at two hosts, and only one of them can keep its writes",
		Do:      "Decide which to keep, and power the other off. `tidemark status` has the command for each choice.",
	}, {
		Name: GuestUnprotected, Rank: Broken, From: Hosts, Alert: "GuestUnprotected", For: time.Minute,
		Summary: "a guest's domain was undefined, or defined without its directory, so a fail-over would start a stale copy",
		Do:      "Bring the guest back with `guest start`, or retire it.",
	}, {
		Name: GuestNotResumed, Rank: Broken, From: Hosts, Alert: "GuestNotResumed",
		Summary: "a guest is paused, and is never resumed, because its disks may have changed since",
		Do:      "Power the guest off, and start it again.",
	}, {
		Name: GuestNotStarted, Rank: Broken, From: Hosts, Alert: "GuestNotStarted", For: time.Minute,
		Summary: "the start of a guest has failed, as for lack of a new generation ID, and is not tried again",
		Do:      "Run `guest start` at its host. That starts the guest, or says what is in the way.",
	}, {
		Name: GuestReloadUnfinished, Rank: Broken, From: Hosts, Alert: "GuestReloadUnfinished", For: time.Minute,
		Summary: "a guest is off, because its reload was interrupted or could not restore it",
		Do:      "Run `guest reload` again at its host. That restores the guest, or says what is in the way.",
	}, {
		Name: GuestLeftOff, Rank: Broken, From: Hosts, Alert: "GuestLeftOff", For: time.Minute,
		Summary: "a guest is off, because a move or a rollback has stopped it and has not started it again",
		Do:      "Repeat that command, or run `guest start` at the guest's host.",
	}, {
		Name: GuestMoveUnfinished, Rank: Broken, From: Hosts, Alert: "GuestMoveUnfinished",
		Summary: "a guest is paused, because its migration was interrupted",
		Do:      "Repeat the live move. It finds out at which host the guest goes on.",
	}, {
		Name: GuestPausesAgain, Rank: Broken, From: Hosts, Alert: "GuestPausesAgain",
		Summary: "a guest pauses again as soon as it is resumed",
		Do:      "Repair the image that status names, or boot the guest with errors reported.",
	}, {
		Name: GuestIOErrors, Rank: Broken, From: Hosts, Alert: "GuestIOErrors",
		Summary: "I/O errors have reached a guest",
		Do:      "Shut the guest down, start it again, and check its file systems.",
	}, {
		Name: GuestPaused, Rank: Busy, From: Hosts, Alert: "GuestPaused", For: time.Minute,
		Summary: "a guest is paused until its disks answer again",
		Do:      "Bring back its gateway or its site, or make room. It then resumes by itself.",
	}, {
		Name: GuestAwaitsSite, Rank: Busy, From: Hosts, Alert: "GuestAwaitsSite", For: time.Minute,
		Summary: "the start of a guest waits for its gateway or its site",
		Do:      "Start them. The guest then starts by itself.",
	}, {
		Name: GuestAwaitsPeers, Rank: Busy, From: Hosts, Alert: "GuestAwaitsPeers", For: time.Minute,
		Summary: "the start of a guest waits for other sites, which may have taken it over",
		Do:      "Repair the link. If you know that the guest runs nowhere else, use `guest start`.",
	}, {
		Name: GuestApart, Rank: Lagging, From: Hosts, Alert: "GuestApart", For: 5 * time.Minute,
		Summary: "a live move has migrated a guest, but its disks are still at the other site",
		Do:      "Repeat the live move. Until then, the guest needs both hosts and the link.",
	}, {
		Name: GuestUnclaimed, Rank: Lagging, From: Hosts, Alert: "GuestUnclaimed", For: 5 * time.Minute,
		Summary: "a guest runs, but would not be resumed after a pause, because its gateway has no tether on one of its disks",
		Do:      "Shut the guest down, and start it again. It must use a gateway in the PID namespace of its qemu.",
	}, {
		Name: GuestUnwatched, Rank: Lagging, From: Hosts, Alert: "GuestUnwatched", For: 5 * time.Minute,
		Summary: "a guest's hypervisor has stopped reporting, so the guest may be off, paused or unprotected",
		Do:      "Check that host, its libvirt, and `tidemark-guest-watch.service` there.",
	}}
}

func processRows() []Condition {
	return []Condition{{
		Name: ProcessDown, Rank: Grave, From: Scrapes, Alert: "ProcessDown", For: time.Minute,
		ShownAs: []Name{NodeSilent, ReplicaUnheard, ReplicaStalled, ClientAway, ClientAwaited},
		Summary: "a node or gateway that Prometheus has scraped does not answer",
		Do:      "Start the process, or remove it from Prometheus' targets.",
	}, {
		Name: GatewayLoss, Rank: Grave, From: Scrapes, Alert: "GatewayLoss",
		ShownAs: []Name{WritesLost, ClientEvicted, WritesRefused},
		Summary: "a gateway has lost writes, so its guests get errors",
		Do:      "Stop the guests, run `tidemark client clear` for each image, and check their file systems when they start.",
	}, {
		Name: GatewayRefused, Rank: Broken, From: Scrapes, Alert: "GatewayRefused", For: time.Minute,
		ShownAs: []Name{ClientRefused, ClientAway, ClientAwaited},
		Summary: "a site refuses a gateway's key, or the gateway refuses the site's certificate, or another site has taken the address",
		Do:      "Give the gateway a key that this site admits, and the site's certificate authority. If another site answers, the gateway's log says what to do.",
	}, {
		Name: GatewayCutOff, Rank: Broken, From: Scrapes, Alert: "GatewayCutOff", For: time.Minute,
		ShownAs: []Name{ClientRefused, ClientAway, ClientAwaited},
		Summary: "a gateway cannot reach one of its sites",
		Do:      "Check that site, and the network between them.",
	}}
}
