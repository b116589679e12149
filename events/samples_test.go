package events

import (
	"bytes"
	"maps"
	"strings"
	"time"
)

func sampleMark() Mark {
	return Mark{Position: At(0x2007, 41), Chain: 0xfeedfacecafebeef, Entries: 141, Bytes: 70_000, Time: sampleInstant - 1000}
}

func sampleAssignment() Assignment {
	return Assignment{
		Operation: "op1", Directory: sampleID, Node: "n1", Incarnation: "cafe", Role: Master, Epoch: 300,
	}
}

// sampleFacts has one fact of each kind, with every field set.
func sampleFacts() []Fact {
	return []Fact{
		&PoolCreated{Pool: "vms", At: sampleInstant},
		&PoolConfigured{Pool: "vms", Masters: 3, ScrubEvery: ScrubNever, At: sampleInstant},
		&MirrorDefaultsSet{Pool: "vms", At: sampleInstant, Trees: []TreeDefaults{
			{"/", MirrorDefaults{new(time.Second), new(time.Minute), new(uint64(4096)), new(true), new(time.Hour), new(2 * time.Hour)}},
			{"/test", MirrorDefaults{Delay: new(time.Duration(0)), SyncRate: new(uint64(0)), AutoResync: new(false)}},
		}},
		&PoolRemoved{Pool: "vms", At: sampleInstant},
		&KeyInvited{Name: "gateway-1", Role: "gateway", Key: "UABC", At: sampleInstant},
		&KeyRevoked{Name: "gateway-1", Key: "UABC", At: sampleInstant},
		&DrillRecorded{
			Plan: "nightly", OverdueAfter: 36, Deadline: sampleInstant, Ended: sampleInstant, Passed: sampleInstant, At: sampleInstant,
			Last: &DrillResult{Passed: true, Guests: 2, Up: 2, Seconds: 1.5, DataAgeSeconds: 0.5, Detail: "slow"},
		},
		&DrillForgotten{Plan: "nightly", At: sampleInstant},
		&MirrorEnabled{Pool: "vms", At: sampleInstant},
		&MirrorDisabled{Pool: "vms", At: sampleInstant},
		&TokenCreated{Pool: "vms", Token: "t1", SecretHash: []byte{0, 1, 0xfe, 0xff}, Expires: sampleInstant + 1, At: sampleInstant},
		&PeerAdded{
			Pool: "vms", Peer: "00ff", Site: "west", URL: "nats://west:4222", Direction: ReceiveOnly,
			Number: 4095, Token: "t1", At: sampleInstant,
		},
		&PeerRemoved{Pool: "vms", Peer: "00ff", At: sampleInstant},
		&SiteNumbered{Site: "00ee", Name: "east", Number: 7, At: sampleInstant},
		&SiteNumbered{Site: "00ee", Name: "east", Number: 7, At: sampleInstant, Compacted: true},
		&PositionsSwept{Directories: []DirectoryID{sampleID}},
		&BarrierRaised{Stream: StreamDirectories, Gap: true},
		&DirectoryCreated{Directory: sampleID, Pool: "vms", Path: "/prod/db", At: sampleInstant},
		&DirectoryTracked{Directory: sampleID, Pool: "vms", Path: "/prod/db", At: sampleInstant},
		&DirectoryRemoved{Directory: sampleID, Pool: "vms", At: sampleInstant},
		&TreeTracked{Pool: "vms", Path: "/prod", Peer: "00ff", At: sampleInstant},
		&TreeScheduleSet{Pool: "vms", Path: "/prod", Name: "nightly", Settings: sampleSchedule, At: sampleInstant},
		&TreeScheduleRemoved{Pool: "vms", Path: "/prod", Name: "nightly", At: sampleInstant},
		&TreeDropped{Pool: "vms", Path: "/prod", At: sampleInstant},
		&DirectoryMapped{Directory: sampleID, Pool: "vms", Node: "n1", Role: Slave, Epoch: 1 << 40, At: sampleInstant},
		&DirectoryFenced{
			Directory: sampleID, Pool: "vms", Node: "n1", Service: "replayer", Incarnation: "cafe", Epoch: 300, At: sampleInstant,
		},
		&PositionsFenced{Directory: sampleID, Epoch: 300, At: sampleInstant},
		&CopyMapped{Directory: sampleID, Pool: "vms", Node: "n2", Role: Slave, Epoch: 301, At: sampleInstant},
		&CopyUnmapped{Directory: sampleID, Pool: "vms", Node: "n2", At: sampleInstant},
		&CopyFenced{Directory: sampleID, Pool: "vms", Node: "n2", Service: "replayer", Incarnation: "cafe", Epoch: 301, At: sampleInstant},
		&ClusterConfigured{Directory: sampleID, Pool: "vms", Masters: 3, Slaves: 1, SoftSlave: "n5", At: sampleInstant},
		&CopyReported{Directory: sampleID, Client: "east.n2", Node: "n2", Condition: CopyFaulty, Error: "its disk is full", At: sampleInstant},
		&QuorumChanged{Directory: sampleID, Pool: "vms", Outcome: OutcomeNoQuorum, Reason: "n2 and n3 are silent", At: sampleInstant},
		&NodeRetired{Node: "n2", At: sampleInstant},
		&DirectoryRescued{Directory: sampleID, Pool: "vms", Above: 0x201001, Reset: true, At: sampleInstant},
		&RemovalRefused{Directory: sampleID, Pool: "vms", Operation: "op1", Code: "busy", Message: "2 images", At: sampleInstant},
		&PromotionProposed{Directory: sampleID, Pool: "vms", At: sampleInstant},
		&PromotionWithdrawn{Directory: sampleID, Pool: "vms", At: sampleInstant},
		&PromotionRequested{Directory: sampleID, Pool: "vms", Force: true, At: sampleInstant},
		&DemotionRequested{Directory: sampleID, Pool: "vms", At: sampleInstant},
		&RoleChangeRefused{
			Directory: sampleID, Pool: "vms", Role: Slave, Operation: "op1", Code: "split_brain",
			Message: "no: ä", At: sampleInstant,
		},
		&DirectoryRenamed{Directory: sampleID, Pool: "vms", Path: "/db.ended-01234567", Epoch: 3, At: sampleInstant},
		&DirectoryForgotten{Directory: sampleID, Pool: "vms", At: sampleInstant},
		&DirectoryConfigured{
			Directory: sampleID, Pool: "vms", Delay: 10 * time.Minute, TargetRPO: 30 * time.Second, SyncRate: 10 << 20, At: sampleInstant,
		},
		&ResyncRequested{Directory: sampleID, Pool: "vms", Number: 300, KeepRefused: true, At: sampleInstant},
		&InstanceAdded{Node: "n1", Service: "journal", Incarnation: "cafe", At: sampleInstant},
		&InstanceRemoved{Node: "n1", Service: "journal", Incarnation: "cafe", Reason: "silent", At: sampleInstant},
		&Heartbeat{Node: "n1", Service: "replayer", Incarnation: "cafe", Leaving: true, At: sampleInstant},
		&LeaseRenewed{Node: "n1", Service: "journal", Incarnation: "cafe", Attempt: 7, At: sampleInstant},
		&LeaseEnded{Node: "n1", Service: "journal", Incarnation: "cafe", RevokedBy: "n2", At: sampleInstant},
		&AcquireRequested{Assignment: sampleAssignment(), Pool: "vms", Path: "/prod/db", Promote: TagForced, At: sampleInstant},
		&ReleaseRequested{
			Assignment: sampleAssignment(), Pool: "vms", Path: "/prod/db", Demote: true, Remove: true, At: sampleInstant,
		},
		&AcquireAcknowledged{
			Assignment: sampleAssignment(), Code: "busy", Message: "in use", Mark: sampleMark(), At: sampleInstant,
		},
		&ReleaseAcknowledged{
			Assignment: sampleAssignment(), Code: "busy", Message: "in use", Quiesced: true, Mark: sampleMark(), At: sampleInstant,
		},
		&PositionCommitted{
			Directory: sampleID, Client: "west.n1", Role: Slave, State: ClientConnected, Mark: sampleMark(), At: sampleInstant,
		},
		&HeadAdvanced{Directory: sampleID, Logged: sampleMark(), Safe: Mark{Position: At(0x2007, 40)}, At: sampleInstant},
		&HeadHeard{Directory: sampleID, Client: "west.n1", Head: sampleMark(), At: sampleInstant},
		&CopyJobsRecorded{
			Directory: sampleID, CancelledRequest: 2, CancelledAt: At(0x2007, 40), At: sampleInstant,
			Jobs: []CopyJob{
				{Number: 1, Type: JobVerify, Created: sampleInstant, Ending: JobFailed, Ended: sampleInstant, Bytes: 1 << 33, Error: "it differs", Code: "corrupt"},
				{Number: 2, Type: JobResync, Created: sampleInstant, LacksPoint: true, Decided: true},
			},
		},
		&PlacementConfigured{Throttle: 300_000_000_000, By: BalanceSize, At: sampleInstant},
		&DirectoryMeasured{Directory: sampleID, Client: "west.n1", Node: "n1", Bytes: 1 << 33, Rate: 70_000, Complete: true, At: sampleInstant},
		&LifecycleNoted{
			Directory: sampleID, Pool: "vms", Path: "/", Node: "n1", What: Diverged, Mark: sampleMark(),
			Detail: "two histories", At: sampleInstant,
		},
		&TurnDerived{Cause: Cause{Stream: StreamInstances, Sequence: 300, Part: 1}, Note: 70_000, At: sampleInstant},
		&LetterDied{
			Webhook: "0123456789abcdef", Host: "hooks.example.com", Sequence: 70_000, Turn: sampleTurn(), Tries: 12,
			Error: "503 Service Unavailable", At: sampleInstant,
		},
		&LetterResent{
			Webhook: "0123456789abcdef", Host: "hooks.example.com", Sequence: 70_000, Turn: sampleTurn(), At: sampleInstant,
		},
		&LetterDiscarded{Webhook: "0123456789abcdef", Sequence: 70_000, At: sampleInstant},
		&StreamSnapshotBegun{Stream: StreamInstances, Node: "n1", At: sampleInstant},
		&StreamSnapshotPart{Stream: StreamNotifications, Begun: 70_000, Number: 1, Facts: []KeptFact{{Sequence: 300, Data: []byte("fact")}}},
		&StreamSnapshotEnded{
			Stream: StreamPools, Begun: 70_000, Parts: 2, Facts: 300, Bytes: 1 << 19, Barrier: 69_999, PurgeBelow: 40_000,
			Chain: []byte{0, 1, 0xfe, 0xff}, At: sampleInstant,
		},
		&DirectoryRestated{
			Directory: sampleID, Pool: "vms", Owner: SeatRecord{Node: "n1", Role: Master, Epoch: 300, At: sampleInstant, Since: 299, Fenced: 298},
			Copies: []SeatRecord{{"n2", Slave, 297, sampleInstant, 296, "n3", true, 295, true, true}},
			Faults: 2, Owned: true, SoftMasters: []string{"n4"}, History: "00ff", Resync: &ResyncRecord{2, 1, true, true},
		},
		&AssignmentsRestated{
			Directory: sampleID, Tag: 0x2007, Owned: true, EverAcquired: true, Removed: true, Copies: map[string]uint64{"n1": 301},
			Owner: sampleOccupancy(), Others: map[string]OccupancyRecord{"n2": sampleOccupancy()}, DiscardFailure: sampleOccupancy().Failure,
		},
		&PathExcluded{Pool: "vms", Path: "/prod"},
		&FloorRaised{Epoch: 300, Tag: 0x2007},
	}
}

func sampleOccupancy() OccupancyRecord {
	a := sampleAssignment()
	request := RequestRecord{a, true, true, true, true, true, false, 2, sampleInstant}
	return OccupancyRecord{
		Hosts: []HostRecord{{a, true, true, true, 2}}, Retrying: &a,
		Failure: &FailureRecord{request, "busy", "it is in use", sampleInstant, 3, ""},
	}
}

func sampleTurn() LifecycleNoted {
	return LifecycleNoted{
		Directory: sampleID, Pool: "vms", Path: "/", Node: "n1", What: Lagging, With: "west.n1", Mark: sampleMark(),
		Detail: "far behind", Cause: &Cause{Stream: StreamDirectories, Sequence: 3}, At: sampleInstant,
	}
}

// sampleEvents has one event of each kind.
func sampleEvents() map[string]Event {
	all := firstEvents()
	maps.Copy(all, map[string]Event{
		"pattern_written":        PatternWritten{Image: 3, Offset: 512, Length: 1 << 20, Pattern: []byte{1, 2, 3, 4}},
		"compare_written":        CompareWritten{Image: 3, Offset: 1 << 33, Compare: []byte("old"), Data: []byte("new")},
		"flushed":                Flushed{},
		"image_cloned":           ImageCloned{Image: 9, Name: "child", Parent: 3, Snapshot: 70_000},
		"image_renamed":          ImageRenamed{Image: 9, From: "child", To: strings.Repeat("ü", 100)},
		"image_linked":           ImageLinked{Image: 9, Name: "other"},
		"image_unlinked":         ImageUnlinked{Image: 9, Name: "other"},
		"image_flattened":        ImageFlattened{Image: 9},
		"feature_changed":        FeatureChanged{Image: 9, Feature: FeatureReadOnly, Enabled: true},
		"metadata_set":           MetadataSet{Image: 9, Key: "owner", Value: strings.Repeat("x", MetadataValueMax)},
		"metadata_removed":       MetadataRemoved{Image: 9, Key: "owner"},
		"snapshots_created":      SnapshotsCreated{Name: "noon", Group: true, First: 5, Images: []ImageID{1, 3, 9}},
		"snapshot_removed":       SnapshotRemoved{Image: 3, Snapshot: 5},
		"snapshot_renamed":       SnapshotRenamed{Image: 3, Snapshot: 5, Name: "high noon"},
		"snapshot_protected":     SnapshotProtected{Image: 3, Snapshot: 5},
		"snapshot_unprotected":   SnapshotUnprotected{Image: 3, Snapshot: 5},
		"image_filled":           ImageFilled{Image: 3, Size: 1 << 30, Parcel: 1<<63 + 5},
		"snapshot_rolled_back":   SnapshotRolledBack{Image: 3, Snapshot: 1<<32 - 1},
		"snapshot_limit_changed": SnapshotLimitChanged{Image: 3, Limit: 12},
		"job_created":            JobCreated{JobCommit, 3, 4, 5, true, 1 << 20, OnErrorStop, 1 << 30, At(0x2007, 9)},
		"job_changed":            JobChanged{At(0x2007, 40), true, 1 << 20, "no_space", "the disk is full"},
		"job_became_ready":       JobBecameReady{At(0x2007, 40), "before-commit", 6},
		"job_decided":            JobDecided{At(0x2007, 40), JobFailed, []SnapshotID{4, 5}, "internal", "input/output error"},
		"job_concluded":          JobConcluded{At(0x2007, 40), 1 << 30},
		"history_configured":     HistoryConfigured{48 * time.Hour, 1 << 40},
		"restore_point_set":      RestorePointSet{"noon"},
		"restore_points_dropped": RestorePointsDropped{[]Position{At(0x2007, 2), At(0x2007, 9)}},
		"image_restored":         ImageRestored{At(0x2007, 9), 7, 1 << 20, 3, 1 << 30, 4 << 20, []string{"disk0", "root"}, 5},
		"schedule_set":           ScheduleSet{"nightly", sampleSchedule, sampleInstant, "vms/prod/...", "00ee"},
		"schedule_removed":       ScheduleRemoved{"nightly"},
		"schedule_ran":           ScheduleRan{"nightly", sampleInstant, true, "nightly-20261218T013000Z", 5, []ImageID{1, 3}},
		"snapshots_frozen":       SnapshotsFrozen{[]SnapshotID{5, 6}},
		"operation_started":      OperationStarted{Intent: SnapshotsCreated{Name: "noon", First: 5, Images: []ImageID{3}}},
		"operation_finished":     OperationFinished{Started: At(0x2007, 40), Failure: "busy"},
	})
	return all
}

var sampleSchedule = ScheduleSettings{
	3600, "30 2 * * *", "Europe/Berlin", KeepCounts{1, 24, 7, 4, 300}, true, BackupSettings{Repo: "offsite", Bandwidth: 10 << 20, KeepCounts: KeepCounts{2, 3, 14, 8, 12}},
}

// firstEvents are those of the first batches that were ever written.
func firstEvents() map[string]Event {
	return map[string]Event{
		"written":       Written{Image: 3, Offset: 1<<40 + 512, Data: bytes.Repeat([]byte{0xa5, 0x00, 0xff}, 100)},
		"discarded":     Discarded{Image: 3, Offset: 4096, Length: 1 << 33},
		"zeroed":        Zeroed{Image: 70_000, Offset: 200, Length: 1},
		"image_created": ImageCreated{Image: 1, Name: "disk-é", Size: 1 << 40, ObjectSize: 4 << 20},
		"image_resized": ImageResized{Image: 1<<32 - 1, Size: 0},
		"image_removed": ImageRemoved{Image: 1},
	}
}

func sampleBatch(entries ...Entry) []byte {
	b := NewBatchBuilder(nil)
	for _, e := range entries {
		b.Append(e)
	}
	msg, _ := b.Seal(0x2007, sampleMark(), At(0x2007, 39), sampleInstant)
	return msg
}

// sampleEntry has versions of every width on the wire.
func sampleEntry(e Event) Entry {
	return Entry{Version: At(0x1007, 5), Before: []Position{0, 127, 128, 1 << 8, 1 << 16, 1 << 32, 1<<64 - 1}, Event: e}
}

func sampleClaim() TagClaimed {
	return TagClaimed{
		Tag: 0x3009, Reason: TagPromoted, Site: "00ee", Node: "n1", Incarnation: "cafe",
		Predecessor: sampleMark(), PredecessorSite: "00ff",
	}
}

func samplePart() ObjectPart {
	return ObjectPart{
		Image: 3, Index: 1 << 40, Version: At(0x2007, 12), Part: 1, Parts: 3, AtLeast: At(0x2007, 11), AtMost: At(0x2007, 15),
		Blocks: []byte{1, 2, 3, 4, 5, 6, 7, 8}, Data: bytes.Repeat([]byte("tide"), 64),
	}
}

func sampleLayerPart() ObjectPart {
	p := samplePart()
	p.Image, p.Layer, p.Hidden = 0, 1<<31, []byte{0x80, 0, 0, 0, 0, 0, 0, 1}
	return p
}

func sampleItems() []FeedItem {
	return []FeedItem{
		{Feed: 1 << 20, Kind: FeedPiece, Sequence: 1 << 40, Size: 500_000, Offset: 70_000, Data: []byte("piece")},
		{Feed: 2, Kind: FeedHead, Sequence: 7, Data: []byte("head")},
		{Feed: 3, Kind: FeedEnd, Data: []byte("why")},
	}
}

func sampleFrame() FeedFrame {
	f := FeedFrame{At: 1 << 33, Waited: true}
	for _, i := range sampleItems() {
		f.Items = i.Append(f.Items)
	}
	return f
}

func sharedFrame() FeedFrame {
	f := sampleFrame()
	f.Shared, f.Queued, f.Crowded = true, 300, true
	return f
}
