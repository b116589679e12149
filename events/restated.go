package events

// Policy makes the facts below for the snapshot of a stream, and only policy folds them. Each states the result of a
// long run of facts that the snapshot leaves out. It follows the facts that the snapshot keeps, and overrides them.

// DirectoryRestated carries, in a snapshot of DIRECTORIES, the part of a directory's state that cannot be rebuilt from
// the directory's newest fact of each kind.
type DirectoryRestated struct {
	Directory DirectoryID  `json:"directory"`
	Pool      string       `json:"pool"`
	Owner     SeatRecord   `json:"owner"`
	Copies    []SeatRecord `json:"copies,omitempty"`
	Faults    int          `json:"faults,omitempty"` // consecutive owners that were replaced as faulty
	Owned     bool         `json:"owned,omitempty"`  // it has been mapped as a master
	// SoftMasters are the nodes of its current and former soft masters.
	SoftMasters []string      `json:"soft_masters,omitempty"`
	History     string        `json:"history,omitempty"`
	Resync      *ResyncRecord `json:"resync,omitempty"`
}

// SeatRecord is a seat as its mappings and fences have left it.
type SeatRecord struct {
	Node     string  `json:"node"`
	Role     Role    `json:"role"`
	Epoch    uint64  `json:"epoch"`
	At       Instant `json:"at"`    // when the node got the seat
	Since    uint64  `json:"since"` // the first epoch whose copy reports count
	Replaces string  `json:"replaces,omitempty"`
	Failed   bool    `json:"failed,omitempty"` // the node was replaced as a faulty owner
	Fenced   uint64  `json:"fenced,omitempty"` // the highest fenced epoch
	Copy     bool    `json:"copy,omitempty"`
	Vacated  bool    `json:"vacated,omitempty"`
}

// ResyncRecord is the state of a directory's requests for a resync.
type ResyncRecord struct {
	Last        uint64 `json:"last"`
	Wanted      uint64 `json:"wanted"` // zero if a promotion has cancelled the last one
	KeepRefused bool   `json:"keep_refused,omitempty"`
	Rebinds     bool   `json:"rebinds,omitempty"`
}

// PathExcluded records that a directory in a followed tree was removed here, and so is not followed again.
type PathExcluded struct {
	Pool string `json:"pool"`
	Path string `json:"path"`
}

// FloorRaised records the highest epoch and tag of the removed directories that snapshots have left out. A new
// directory's epochs, and the tag of a promotion, are higher.
type FloorRaised struct {
	Epoch uint64 `json:"epoch"`
	Tag   Tag    `json:"tag"`
}

// AssignmentsRestated carries, in a snapshot of NOTIFICATIONS, the state that results from all answered requests to
// acquire or release a directory.
type AssignmentsRestated struct {
	Directory    DirectoryID `json:"directory"`
	Tag          Tag         `json:"tag,omitempty"` // the highest that a master has acknowledged
	Owned        bool        `json:"owned,omitempty"`
	EverAcquired bool        `json:"ever_acquired,omitempty"`
	Removed      bool        `json:"removed,omitempty"` // the owner's copy and the journal are deleted
	// Replacing is the claim of the site's last promotion, if that has replaced another primary.
	Replacing *Mark `json:"replacing,omitempty"`
	// Copies has a rank for each node that has acquired the directory, and has not deleted its copy since.
	Copies         map[string]uint64          `json:"copies,omitempty"`
	Owner          OccupancyRecord            `json:"owner"`
	Others         map[string]OccupancyRecord `json:"others,omitempty"` // the standbys' seats, by node
	DiscardFailure *FailureRecord             `json:"discard_failure,omitempty"`

	// These repeat what the requests have said, for a repair of DIRECTORIES. They are empty for a removed directory.
	Pool       string  `json:"pool,omitempty"`
	Path       string  `json:"path,omitempty"`
	ClonedFrom *Source `json:"cloned_from,omitempty"`
}

// OccupancyRecord is the state that results from the answered requests to acquire or release one seat.
type OccupancyRecord struct {
	Hosts    []HostRecord   `json:"hosts,omitempty"`
	Failure  *FailureRecord `json:"failure,omitempty"`
	Retrying *Assignment    `json:"retrying,omitempty"` // an owner whose acquire failed, and that may keep trying
}

// HostRecord is an incarnation that may have a seat's copy open.
type HostRecord struct {
	Assignment       Assignment `json:"assignment"`
	Acquired         bool       `json:"acquired,omitempty"`
	ReleaseRequested bool       `json:"release_requested,omitempty"`
	Replaced         bool       `json:"replaced,omitempty"`
	Resync           uint64     `json:"resync,omitempty"`
}

// FailureRecord is a failed acquire or release.
type FailureRecord struct {
	Request RequestRecord `json:"request"`
	Code    string        `json:"code"`
	Message string        `json:"message"`
	At      Instant       `json:"at"`
	Count   int           `json:"count"` // of consecutive failures
	// Diagnosis has the cause and the remedies of Message, as JSON. Releases up to 0.5.0 have stored none.
	Diagnosis string `json:"diagnosis,omitempty"`
}

// RequestRecord is what policy remembers of an acquire or release.
type RequestRecord struct {
	Assignment Assignment `json:"assignment"`
	Release    bool       `json:"release,omitempty"`
	Demote     bool       `json:"demote,omitempty"`
	Remove     bool       `json:"remove,omitempty"`
	Discard    bool       `json:"discard,omitempty"`
	Promote    bool       `json:"promote,omitempty"`
	Replace    bool       `json:"replace,omitempty"`
	Resync     uint64     `json:"resync,omitempty"`
	At         Instant    `json:"at"`
}

// Kind and Subject implement [Fact].

func (*DirectoryRestated) Kind() string   { return "directory_restated" }
func (*PathExcluded) Kind() string        { return "path_excluded" }
func (*FloorRaised) Kind() string         { return "floor_raised" }
func (*AssignmentsRestated) Kind() string { return "assignments_restated" }

func (f *DirectoryRestated) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }
func (f *PathExcluded) Subject() string      { return directorySubject(f.Pool, "tree", f.Kind()) }
func (f *FloorRaised) Subject() string       { return SnapshotSubject(StreamDirectories, f.Kind()) }

func (f *AssignmentsRestated) Subject() string { return SnapshotSubject(StreamNotifications, f.Kind()) }
