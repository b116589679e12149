package events

// SeatID names a seat: the place of one holder in the map of a directory. Every directory has the
// owner's seat, whose holder writes the site's journal, as a primary or as the follower of another
// site; it moves from node to node. Any other seat is that of a copy, and belongs to one node.
type SeatID struct {
	Directory DirectoryID
	Node      string // of a copy; empty for the owner's seat, wherever that is
}

// Token returns the seat as one token of a subject: DIRECTORY for the owner's, DIRECTORY@NODE for a
// copy's. So a permission for any directory covers its copies, and one for a certain directory, as a
// peer has it, only the owner.
func (s SeatID) Token() string {
	if s.Node == "" {
		return string(s.Directory)
	}
	return string(s.Directory) + "@" + Token(s.Node)
}

// FenceSubject is where policy fences the holders of the seat that are gone.
func (s SeatID) FenceSubject() string { return FenceSubject(DirectoryID(s.Token())) }

// Seat returns the seat that the assignment is for.
func (a Assignment) Seat() SeatID {
	if a.Copy {
		return SeatID{a.Directory, a.Node}
	}
	return SeatID{Directory: a.Directory}
}

// Service returns the service that is asked. A copy follows, whatever its role.
func (a Assignment) Service() string {
	if a.Copy {
		return ServiceReplayer
	}
	return ServiceOf(a.Role)
}

// In DIRECTORIES the seat of a copy has kinds of its own: a version that knows only the owner's
// seat would take a new field for a move of the owner.
type (
	// CopyMapped says that a node is to hold a copy of a directory beside the owner, in a role. Epoch is
	// counted with that of [DirectoryMapped]: no two mappings of a directory share one.
	CopyMapped DirectoryMapped
	// CopyFenced is [DirectoryFenced] for the seat of the copy at Node.
	CopyFenced DirectoryFenced
)

// CopyUnmapped says that a node is to let go of its copy of a directory. It keeps the files.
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
