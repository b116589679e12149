package events

// Revision numbers the additions to what a journal may hold. A copy stops at what it does not understand, so each
// says up to which revision it reads, and nothing later is logged while a known copy is behind. The first release
// says nothing, which is zero.
type Revision uint16

// The revisions.
const (
	RevisionLocal  Revision = 1 // [FeatureLocal]
	RevisionJobs   Revision = 2 // jobs and restore points: job.go, history.go
	RevisionShared Revision = 3 // [FeatureShared]

	// RevisionNewest is what this program reads.
	RevisionNewest = RevisionShared
)

// RevisionOf returns the revision that brought a kind of event.
func RevisionOf(e Event) Revision {
	if e.kind() >= kindJobCreated {
		return RevisionJobs
	}
	return 0
}

// RevisionOfFeature returns the revision that brought a feature of images.
func RevisionOfFeature(feature string) Revision {
	return map[string]Revision{FeatureLocal: RevisionLocal, FeatureShared: RevisionShared}[feature]
}
