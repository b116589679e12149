package events

// Revision numbers the additions to what a journal may hold. A copy stops at what it does not understand, so each
// says up to which revision it reads, and nothing later is logged while a known copy is behind. The first release
// says nothing, which is zero.
type Revision uint16

// The revisions.
const (
	RevisionLocal Revision = 1 // [FeatureLocal]

	// RevisionNewest is what this program reads.
	RevisionNewest = RevisionLocal
)
