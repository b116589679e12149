package events

// SnapshotsFrozen records that snapshots were taken while the hosts that had their images open were frozen. The hosts can
// confirm that only afterwards, so it is an operation of its own. It changes no version, and carries none. A snapshot
// that has been removed meanwhile is ignored.
type SnapshotsFrozen struct {
	Snapshots []SnapshotID
}

func (SnapshotsFrozen) kind() eventKind { return kindSnapshotsFrozen }

func (e SnapshotsFrozen) append(b []byte) []byte { return appendList(b, e.Snapshots) }

// FreezeFailed is the lifecycle event of a schedule that has taken its snapshot unfrozen. With is the schedule, and
// Detail the reason.
const FreezeFailed Lifecycle = "freeze_failed"
