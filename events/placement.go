package events

import "time"

// Balance is the quantity that policy equalises across the nodes of a site.
type Balance string

// The weights that a directory can have in balancing.
const (
	BalanceCount  Balance = "count"  // the same for every directory
	BalanceSize   Balance = "size"   // the bytes of its copy
	BalanceWrites Balance = "writes" // the bytes per second that are written to it
)

// PlacementConfigured records how the site spreads replicas over its nodes. The newest one applies.
type PlacementConfigured struct {
	// Throttle is how long a replica stays at a node before balancing may move it again. Zero or less is no delay.
	Throttle time.Duration `json:"throttle"` // nanoseconds
	By       Balance       `json:"by"`
	At       Instant       `json:"at"`
}

// DirectoryMeasured records the size and load of a node's copy of a directory. The copy's host publishes it rarely, and
// only after a significant change: see [DirectoryMeasured.Worth].
type DirectoryMeasured struct {
	Directory DirectoryID `json:"directory"`
	Client    string      `json:"client"` // SITE.NODE
	Node      string      `json:"node"`
	Bytes     uint64      `json:"bytes"` // that the copy takes on disk
	Rate      uint64      `json:"rate"`  // recent writes, in bytes per second
	// Complete is set once no first sync or resync is filling the copy.
	Complete bool `json:"complete"`
	// Unheard is set while the host has no contact with the primary. Another node could not get a copy then.
	Unheard bool `json:"unheard,omitempty"`
	// Applied is the copy's applied position. It is published again when the node releases the directory.
	Applied Position `json:"applied,omitempty"`
	// Aside is the number of the copy's quarantined images.
	Aside int `json:"images_aside,omitempty"`
	// History identifies the directory (see [DirectoryTracked]). It is empty while unknown.
	History string  `json:"history,omitempty"`
	At      Instant `json:"at"`
	// Copy is set if the node reports from a standby's seat, not as the owner.
	Copy bool `json:"copy,omitempty"`
	// Ending is set if the host has just heard that the primary removes the directory. Policy then asks the peers at once.
	Ending bool `json:"ending,omitempty"`
}

// MeasureEvery is the shortest interval between two measurements that differ only in size or rate.
const MeasureEvery = 10 * time.Minute

// Worth reports whether the measurement f of a copy is worth publishing. last is the measurement that was published
// last, or nil if there is none. A change of the copy's state is always worth it: whether the copy is complete, whether
// its host has contact with the primary (Unheard), its number of quarantined images (`Aside`), or which directory it
// follows (History).
//
// A change of the size or of the write rate counts only if [MeasureEvery] has passed, and the value has more than
// doubled or halved. Policy balances the nodes by these values, and small fluctuations should not make it move a
// directory.
func (f *DirectoryMeasured) Worth(last *DirectoryMeasured) bool {
	if last == nil {
		return true
	}
	if last.Complete != f.Complete || last.Unheard != f.Unheard || last.Aside != f.Aside || last.History != f.History {
		return true
	}
	if f.At.Sub(last.At).Abs() < MeasureEvery {
		return false
	}
	const leastBytes, leastRate = 64 << 20, 64 << 10 // smaller sizes and rates count as these values
	return differsTwofold(f.Bytes, last.Bytes, leastBytes) || differsTwofold(f.Rate, last.Rate, leastRate)
}

// differsTwofold reports whether two numbers differ by more than a factor of two. Numbers below least count as least.
func differsTwofold(a, b, least uint64) bool {
	a = max(a, least)
	b = max(b, least)
	return a/2 > b || b/2 > a
}

// MeasuresSubject matches the measurements of all directories.
const MeasuresSubject = "tidemark.position.*.*.measured"

func (*PlacementConfigured) Kind() string { return "placement_configured" }
func (*DirectoryMeasured) Kind() string   { return "directory_measured" }

func (f *PlacementConfigured) Subject() string { return "tidemark.pool.placement_configured" }
func (f *DirectoryMeasured) Subject() string {
	return PositionSubject(f.Directory, f.Client) + ".measured"
}

// SyncStanding is a directory's status in the site's queue of first syncs and resyncs.
type SyncStanding string

// The statuses in the queue. Directories with a ticket for a slot precede those that wait for a ticket. Each group is in
// the order of publication.
const (
	SyncWaits  SyncStanding = "waits"
	SyncClaims SyncStanding = "claims" // it has taken a ticket
	SyncLeft   SyncStanding = "left"   // it no longer needs a slot
)

// SyncQueued records a directory's status in the site's queue of first syncs and resyncs, of which only a limited
// number run at a time ([FirstSyncsBounded]). The stream retains the newest one of each directory. It applies until the
// directory's host publishes [SyncLeft] or is fenced.
type SyncQueued struct {
	Directory DirectoryID  `json:"directory"`
	Node      string       `json:"node"`
	Epoch     uint64       `json:"epoch"` // of the host's assignment
	Standing  SyncStanding `json:"standing"`
	At        Instant      `json:"at"`
}

// FirstSyncsDefault is the default number of first syncs and resyncs that may run in a site at a time.
const FirstSyncsDefault = 5

// FirstSyncsBounded records how many first syncs and resyncs may run in the site at a time. The newest one applies.
type FirstSyncsBounded struct {
	Most int     `json:"most"`
	At   Instant `json:"at"`
}

// SyncLineSubject matches the facts of the sync queue, and the fences of the hosts that published them.
const SyncLineSubject = "tidemark.position.*.holder.*"

// SyncSubject returns the subject on which a directory's host publishes its status in the sync queue.
func SyncSubject(id DirectoryID) string { return "tidemark.position." + string(id) + ".holder.sync" }

// Kind and Subject implement [Fact].

func (*SyncQueued) Kind() string        { return "sync_queued" }
func (*FirstSyncsBounded) Kind() string { return "first_syncs_bounded" }

func (f *SyncQueued) Subject() string        { return SyncSubject(f.Directory) }
func (f *FirstSyncsBounded) Subject() string { return "tidemark.pool.first_syncs_bounded" }
