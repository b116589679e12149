package events

// SyncStanding is a directory's status in the site's queue of first syncs and resyncs.
type SyncStanding string

// The statuses in the queue. Directories that claim a slot precede those that wait for one. Each group is in the order
// of publication.
const (
	SyncWaits  SyncStanding = "waits"
	SyncClaims SyncStanding = "claims"
	SyncLeft   SyncStanding = "left" // it no longer needs a slot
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
