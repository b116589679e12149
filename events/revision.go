package events

// Revision numbers the additions to the journal's format. A copy stops at an entry that it cannot decode. So each copy
// reports the newest revision that it reads, and the owner logs nothing newer while any known copy lacks support for
// it. Release 0.1.0 reports nothing, which is zero.
type Revision uint16

// The revisions.
const (
	RevisionLocal  Revision = 1 // [FeatureLocal]
	RevisionJobs   Revision = 2 // jobs and restore points: job.go, history.go
	RevisionShared Revision = 3 // [FeatureShared]

	// RevisionNewest is the newest revision that this program reads.
	RevisionNewest = RevisionShared
)

// RevisionOf returns the revision that introduced a kind of event.
func RevisionOf(e Event) Revision {
	if e.kind() >= kindJobCreated {
		return RevisionJobs
	}
	return 0
}

// RevisionOfFeature returns the revision that introduced a feature of images.
func RevisionOfFeature(feature string) Revision {
	return map[string]Revision{FeatureLocal: RevisionLocal, FeatureShared: RevisionShared}[feature]
}
