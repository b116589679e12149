package events

// SeatID identifies a seat: one node's membership in a directory. Every directory has the owner's seat, which moves
// from node to node. Its host writes the site's journal, as a primary or as the follower of another site. Any other
// seat is that of a copy, and belongs to one node.
type SeatID struct {
	Directory DirectoryID
	Node      string // of a copy; empty for the owner's seat
}

// Token returns the seat as one token of a subject: DIRECTORY for the owner's seat, DIRECTORY@NODE for a copy's. So a
// wildcard permission covers copies too, while a permission for one directory, such as a peer's, covers only the owner.
func (s SeatID) Token() string {
	if s.Node == "" {
		return string(s.Directory)
	}
	return string(s.Directory) + "@" + Token(s.Node)
}

// FenceSubject returns the subject on which policy fences the seat's former hosts.
func (s SeatID) FenceSubject() string { return FenceSubject(DirectoryID(s.Token())) }

// Seat returns the seat that the assignment is for.
func (a Assignment) Seat() SeatID {
	if a.Copy {
		return SeatID{a.Directory, a.Node}
	}
	return SeatID{Directory: a.Directory}
}

// Service returns the service that receives the request. The replayer hosts every copy, whatever its role.
func (a Assignment) Service() string {
	if a.Copy {
		return ServiceReplayer
	}
	return ServiceOf(a.Role)
}

// In DIRECTORIES the seat of a copy has its own kinds of facts. With only a new field, a release that supports only the
// owner's seat would mistake them for a move of the owner.
type (
	// CopyMapped records that a node is to host a copy of a directory, in a role, in addition to the owner. Epoch shares
	// its counter with [DirectoryMapped], so no two mappings of a directory have the same.
	CopyMapped DirectoryMapped
	// CopyFenced is [DirectoryFenced] for the seat of the copy at Node.
	CopyFenced DirectoryFenced
)

// CopyUnmapped records that a node is to release its copy of a directory. It keeps the files.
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
