package events

// SeatID identifies a seat: one node's membership in a directory. Every directory has the owner's seat, which moves
// from node to node. Its host writes the site's journal, as a primary or as the follower of another site. Any other
// seat is a standby's, and belongs to one node. In this package's names, Copy often means such a standby.
type SeatID struct {
	Directory DirectoryID
	Node      string // the standby's node; empty for the owner's seat
}

// Token returns the seat as one token of a NATS subject: DIRECTORY for the owner's seat, and DIRECTORY@NODE for a
// standby's seat. Because both forms are one token, a permission with a wildcard in that place covers the standbys too.
// A permission that names one directory, such as a peer's, covers only the owner.
func (s SeatID) Token() string {
	if s.Node == "" {
		return string(s.Directory)
	}
	return string(s.Directory) + "@" + Token(s.Node)
}

// FenceSubject returns the subject on which policy fences the seat's former hosts.
func (s SeatID) FenceSubject() string { return FenceSubject(DirectoryID(s.Token())) }

// Seat returns the seat that the assignment is for: the seat of the standby at a.Node if a.Copy is set, and otherwise
// the owner's seat.
func (a Assignment) Seat() SeatID {
	if a.Copy {
		return SeatID{a.Directory, a.Node}
	}
	return SeatID{Directory: a.Directory}
}

// Service returns the name of the service that is to host the assigned copy, and so receives the request. The replayer
// hosts every standby (a.Copy is set), whatever the standby's role. For the owner's seat, the role decides.
func (a Assignment) Service() string {
	if a.Copy {
		return ServiceReplayer
	}
	return ServiceOf(a.Role)
}

// In DIRECTORIES a standby's seat has its own kinds of facts.
type (
	// CopyMapped records that a node is to host a standby of a directory, in a role. Epoch shares its counter with
	// [DirectoryMapped], so no two mappings of a directory have the same epoch.
	CopyMapped DirectoryMapped
	// CopyFenced is [DirectoryFenced] for the seat of the standby at Node.
	CopyFenced DirectoryFenced
)

// CopyUnmapped records that a node is to release its standby of a directory. The node keeps the files.
type CopyUnmapped struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Node      string      `json:"node"`
	At        Instant     `json:"at"`
}

func (*CopyMapped) Kind() string   { return "copy_mapped" }
func (*CopyUnmapped) Kind() string { return "copy_unmapped" }
func (*CopyFenced) Kind() string   { return "copy_fenced" }

func (f *CopyMapped) Subject() string   { return directorySubject(f.Pool, f.Directory, f.Kind()) }
func (f *CopyUnmapped) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }
func (f *CopyFenced) Subject() string   { return directorySubject(f.Pool, f.Directory, f.Kind()) }

// Assignment identifies one request to acquire or release a directory. The acknowledgement repeats it. An
// acknowledgement that does not match the current assignment changes nothing.
type Assignment struct {
	Operation   string      `json:"operation"` // unique for each request
	Directory   DirectoryID `json:"directory"`
	Node        string      `json:"node"`
	Incarnation string      `json:"incarnation"` // of the service that receives the request
	Role        Role        `json:"role"`
	Epoch       uint64      `json:"epoch"` // of the mapping that the request carries out
	// Copy is set for the seat of a standby at Node, and unset for the owner's seat; see [SeatID].
	Copy bool `json:"copy,omitempty"`
}

// AcquireRequested is policy's request to a node to open and host a directory.
type AcquireRequested struct {
	Assignment
	Pool string `json:"pool"`
	Path string `json:"path"`
	// Promote is "orderly" or "forced" if the node becomes master of a directory that this site has been following.
	// Otherwise it is empty.
	Promote TagReason `json:"promote,omitempty"`
	// Replace is copied from [PromotionRequested].
	Replace bool `json:"replace,omitempty"`
	// Resync is the number of the newest [ResyncRequested] that applies, or zero, and KeepRefused is that request's
	// option. A copy whose last resync had a lower number is resynced.
	Resync      uint64  `json:"resync,omitempty"`
	KeepRefused bool    `json:"keep_refused,omitempty"`
	At          Instant `json:"at"`
	// Elsewhere is set if another node of the site has hosted the directory too. A slave's copy that does not match the
	// site's journal is then stale, and is replaced. If there is no copy, one is made, and the journal is not touched
	// until it is complete.
	Elsewhere bool `json:"elsewhere,omitempty"`
	// History identifies the directory that a slave follows (see [DirectoryTracked]). It is empty if unknown.
	History string `json:"history,omitempty"`
	// Above, in a promotion, is a tag that this site may have claimed in a copy that it has removed or resynced since.
	// The next tag must be higher, although the promoted copy may never have seen it. After a rescue it is at least
	// [DirectoryRescued.Above].
	Above Tag `json:"above,omitempty"`
	// Rescued is set for a primary's first opening after a rescue, which claims [TagLost]. Reset is copied from
	// [DirectoryRescued].
	Rescued bool `json:"rescued,omitempty"`
	Reset   bool `json:"reset,omitempty"`
	// ClonedFrom is copied from [DirectoryCreated], whether or not the clone has been built.
	ClonedFrom *Source `json:"cloned_from,omitempty"`
}

// ReleaseRequested is policy's request to a node to close and release a directory.
type ReleaseRequested struct {
	Assignment
	Pool string `json:"pool"`
	Path string `json:"path"`
	// Demote makes a master end its ownership in the journal before it releases the directory.
	Demote bool `json:"demote"`
	// Remove deletes the copy after the release. With IfEmpty, a master that still contains images deletes nothing and
	// returns the error busy.
	Remove  bool `json:"remove"`
	IfEmpty bool `json:"if_empty,omitempty"`
	// KeepAll makes a slave also keep the entries that it has received but that its source has not reported safe: the copy
	// is about to be promoted without its source.
	KeepAll bool `json:"keep_all,omitempty"`
	// Discard is sent to a node that no longer hosts the directory. The node deletes its leftover copy, provided that the
	// current host has everything in it. The journal is not deleted.
	Discard bool    `json:"discard,omitempty"`
	At      Instant `json:"at"`
	// ClonedFrom is copied from [DirectoryCreated]: a node that lacks the files of a clone must not treat it as empty.
	ClonedFrom *Source `json:"cloned_from,omitempty"`
}

// AcquireAcknowledged is a node's answer to an acquire.
type AcquireAcknowledged struct {
	Assignment
	// Code is empty on success, and otherwise one of the command line's error codes ("busy", …).
	Code    string  `json:"code,omitempty"`
	Message string  `json:"message,omitempty"`
	Mark    Mark    `json:"mark"` // the mark at which the node took over
	At      Instant `json:"at"`
	// Diagnosis has the cause and the remedies of Message, as JSON. Releases up to 0.5.0 have stored none.
	Diagnosis string `json:"diagnosis,omitempty"`
}

// ReleaseAcknowledged is a node's answer to a release.
type ReleaseAcknowledged struct {
	Assignment
	Code    string `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
	// Diagnosis is as in [AcquireAcknowledged].
	Diagnosis string  `json:"diagnosis,omitempty"`
	Quiesced  bool    `json:"quiesced"` // all activity on the directory has stopped
	Mark      Mark    `json:"mark"`     // the mark at which the node released it
	At        Instant `json:"at"`
}

func (*AcquireRequested) Kind() string    { return "acquire_requested" }
func (*ReleaseRequested) Kind() string    { return "release_requested" }
func (*AcquireAcknowledged) Kind() string { return "acquire_acknowledged" }
func (*ReleaseAcknowledged) Kind() string { return "release_acknowledged" }

func (f *AcquireRequested) Subject() string    { return "tidemark.notify." + Token(f.Node) }
func (f *ReleaseRequested) Subject() string    { return "tidemark.notify." + Token(f.Node) }
func (f *AcquireAcknowledged) Subject() string { return "tidemark.ack." + Token(f.Node) }
func (f *ReleaseAcknowledged) Subject() string { return "tidemark.ack." + Token(f.Node) }
