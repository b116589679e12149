package store

import (
	"os"
	"path/filepath"
	"time"

	"tidemark/events"
)

// Origin says where a copy has its unproven blocks from. If it has taken them from another copy, they may have been wrong
// there already, and prove nothing by being equal. The zero value means that it has applied them from the journal, or
// has checked them when it copied them.
type Origin struct {
	// Copied is the position by which the copy has last taken unproven blocks from another.
	Copied events.Position `json:"copied,omitempty"`
	// From is the node of this site that they are from, if that is certain.
	From string `json:"from,omitempty"`
	// Made is when an earlier release created the copy. It is zero if the origin is recorded: see inferredOrigin.
	Made events.Instant `json:"made,omitzero"`
	// Inherited is set if the blocks lie in a file of the directory that this one was cloned from.
	Inherited bool `json:"inherited,omitempty"`
	// Further is set by the host if it knows further copies than its own and the caller's.
	Further bool `json:"further,omitempty"`
}

// origin returns the origin of the copy, and of some of its stored blocks. applying is held.
func (in *Integrity) origin(parts []*examination) *Origin {
	for _, e := range parts {
		// The versions of a fork's shared layers precede its first claim. Any other shared file is this directory's own.
		forked := in.progress.forkedAt()
		if e.version <= forked && e.notProven().Count() > 0 && e.layer.shared() {
			return &Origin{Copied: forked, Inherited: true}
		}
	}
	if recorded := in.progress.provenance; recorded.Recorded {
		return &Origin{Copied: recorded.Copied, From: recorded.From}
	}
	return in.inferredOrigin()
}

// creationEntries is how many entries create an image, and so precede the first write of a directory that is no clone.
const creationEntries = 2

// inferredOrigin returns the origin of a copy without a record: the directory's first, or one that release 0.3.0 or an
// earlier one has filled. All releases keep the position at which a first sync has ended. None writes to the lock file,
// so its time is that of the copy's creation.
func (in *Integrity) inferredOrigin() *Origin {
	p := in.progress
	if p.reach == 0 { // no first sync has filled it
		return &Origin{}
	}
	if p.forkedAt() == 0 && p.entriesUpTo(p.reach) <= creationEntries { // its first sync ended before the first write
		return &Origin{}
	}
	o := &Origin{Copied: p.reach, From: p.onlyOwnerUpTo(p.reach)}
	if info, err := os.Stat(filepath.Join(in.layers.files.dir, lockName)); err == nil {
		o.Made = events.InstantOf(info.ModTime())
	}
	return o
}

// forkedAt returns the position at which the history was forked from another, or zero. applying is held.
func (p *progress) forkedAt() events.Position {
	if len(p.tags) == 0 {
		return 0
	}
	return p.tags[0].Predecessor.Position
}

// entriesUpTo returns how many entries the history has up to a position. applying is held.
func (p *progress) entriesUpTo(at events.Position) uint64 {
	for _, t := range p.tags {
		if t.Tag == at.Tag() {
			return t.Mark.Entries + uint64(at.Entry())
		}
	}
	return p.applied.Entries
}

// onlyOwnerUpTo returns the node of this site that has been the directory's only owner up to a position, or "". Any copy
// that was filled here by then is from that node. A later one may be from several, because a sync outlasts a take-over.
// applying is held.
func (p *progress) onlyOwnerUpTo(at events.Position) string {
	if len(p.tags) == 0 || p.identity.History != string(p.identity.Directory) || at.Tag() > p.tags[len(p.tags)-1].Tag {
		return ""
	}
	first := p.tags[0]
	for _, t := range p.tags {
		otherOwner := t.Site != first.Site || t.Node != first.Node || t.Reason == events.TagDemoted
		if t.Tag <= at.Tag() && otherOwner {
			return ""
		}
	}
	return first.Node
}

// recordFill records the origin of a copy whose first sync has ended.
func (in *Integrity) recordFill() {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	p := in.progress
	record := provenance{Recorded: true, Corrected: p.provenance.Corrected}
	if in.layers.sum().UnprovenBytes > 0 {
		record.Copied = max(p.reach, 1) // zero would mean that nothing was copied
		record.From = p.onlyOwnerUpTo(p.reach)
	}
	p.setProvenance(record)
}

// recordCorrection records that blocks which were served get other bytes. unproven is set if the new bytes come from
// another copy's unproven blocks. applying is held.
func (in *Integrity) recordCorrection(unproven bool) {
	p := in.progress
	record := p.provenance
	record.Corrected = max(events.InstantOf(time.Now()), record.Corrected+1) // it grows even if the clock goes back
	if unproven {
		record.Recorded = true
		record.Copied = max(p.applied.Position, 1)
		record.From = ""
	}
	p.setProvenance(record)
}

// Corrected returns when a repair has last replaced bytes that this copy had served, or zero. A repair of a block that
// failed its checksum does not count, because that block was never served. A store that [Store.FillFrom] has filled
// begins with the time of its source. It never waits.
func (in *Integrity) Corrected() events.Instant {
	return events.Instant(in.progress.corrected.Load())
}

func (in *Integrity) setCorrected(at events.Instant) {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	record := in.progress.provenance
	record.Corrected = at
	in.progress.setProvenance(record)
}
