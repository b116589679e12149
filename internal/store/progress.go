package store

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// progress records which history a store follows, and how far it has come.
type progress struct {
	core *core

	// Guarded by core.applying.
	processed  events.Position // within a step: the end of the last processed message
	reach      events.Position // the last position that an installed object may include
	syncing    bool
	resync     resync
	newJournal bool // see [Store.Rewind]
	tagsSaved  int
	goneTags   []events.Tag // to be deleted by the next checkpoint

	provenance      provenance
	provenanceStale bool // it differs from the metadata

	// Guarded by core.mu.
	identity  Identity
	tags      []events.TagClaimed
	stepEnd   events.Position // the end of the current or last step
	staged    events.Position // the end of the last staged message
	applied   events.Mark
	seq       uint64
	committed commitPoint

	corrected atomic.Int64 // provenance.Corrected, for a status, which must not wait for a hung disk
}

// keyProvenance is the record of a store's provenance. It is missing until there is one.
const keyProvenance = "provenance"

// provenance is what a store records about the bytes that it has from other copies.
type provenance struct {
	// Recorded is set once the store has taken data from another copy. Copied, From and Made are those of its [Origin].
	Recorded bool `json:"recorded,omitempty"`
	// Inferred is set in its place by an upgrade, so that 0.6.0, which does not read Made, still infers the origin.
	Inferred  bool            `json:"inferred,omitempty"`
	Copied    events.Position `json:"copied,omitempty"`
	From      string          `json:"from,omitempty"`
	Made      events.Instant  `json:"made,omitzero"`
	Corrected events.Instant  `json:"corrected,omitzero"` // see [Integrity.Corrected]
}

// setProvenance changes the record, which the next checkpoint stores. The caller holds core.applying.
func (p *progress) setProvenance(record provenance) {
	p.provenance = record
	p.provenanceStale = true
	p.core.metaDirty = true
	p.corrected.Store(int64(record.Corrected))
}

// currentIdentity is [Store.Identity].
func (p *progress) currentIdentity() Identity {
	p.core.mu.RLock()
	defer p.core.mu.RUnlock()
	return p.identity
}

// stagedEnd returns how far entries were staged.
func (p *progress) stagedEnd() events.Position {
	p.core.mu.RLock()
	defer p.core.mu.RUnlock()
	return p.staged
}

// currentApplied is [Store.Applied].
func (p *progress) currentApplied() events.Mark {
	p.core.mu.RLock()
	defer p.core.mu.RUnlock()
	return p.applied
}

// currentCommitted is [Store.Committed].
func (p *progress) currentCommitted() (mark events.Mark, seq uint64) {
	p.core.mu.RLock()
	defer p.core.mu.RUnlock()
	return p.committed.mark, p.committed.seq
}

// catchingUp reports whether replay has not yet reached the newest object that a first sync has copied. Until then,
// objects may already include entries that are not applied yet.
func (p *progress) catchingUp() bool { return max(p.applied.Position, p.processed) < p.reach }

// consistent is [Store.Consistent] for a caller that holds applying.
func (p *progress) consistent() bool { return !p.syncing && !p.catchingUp() }

// checkContinues returns nil if the message m directly follows the mark applied. It returns a [*DivergedError] if m
// belongs to another history. Otherwise it returns a [*GapError]: m was applied before, or messages are missing in
// between.
func (p *progress) checkContinues(m events.JournalMessage, applied events.Mark) error {
	end := m.Ends()
	if m.Follows(applied) {
		return nil
	}
	gap := &GapError{Applied: applied, Message: end}
	diverged := &DivergedError{Applied: applied, Message: end}
	at := applied.Position
	if end.Position == at && end.Chain != applied.Chain {
		return diverged
	}
	if end.Position <= at {
		if p.inHistory(end) { // it was applied before
			return gap
		}
		return diverged
	}
	switch m := m.(type) {
	case *events.Batch:
		// One writer's messages never overlap, so a batch that spans the applied position is another writer's. So is a batch
		// that begins with the very next entry: Follows has rejected it above, so its chain or its count differs.
		if m.Tag == at.Tag() && m.First <= at.Entry()+1 {
			return diverged
		}
	case *events.TagClaimed:
		// The new owner continues a history that lacks entries applied here, or has different ones.
		if m.Predecessor.Position <= at {
			return diverged
		}
	}
	return gap
}

// inHistory reports whether a message that ends at the mark end, at or before the applied position, is part of this
// copy's history, as far as the known tags show. The message must be in one of those tags. It must also not come after
// the entry from which the next tag continues, because the next owner has abandoned such entries.
func (p *progress) inHistory(end events.Mark) bool {
	i, found := slices.BinarySearchFunc(p.tags, end.Position.Tag(), func(t events.TagClaimed, tag events.Tag) int {
		return cmp.Compare(t.Tag, tag)
	})
	switch {
	case !found:
		return i == 0 // older than any known tag
	case end.Position == p.tags[i].Mark.Position && end.Chain != p.tags[i].Mark.Chain:
		return false
	case i+1 < len(p.tags):
		return end.Position <= p.tags[i+1].Predecessor.Position
	}
	return true
}

// applyTag appends a claim to the history's tags. A first sync may have copied objects that include entries up to
// p.reach. If the claim continues from an earlier position, those entries are no longer part of the history, but cannot
// be taken out of the objects. applyTag then fails the store.
func (p *progress) applyTag(t *events.TagClaimed) error {
	if t.Tag > p.reach.Tag() && t.Predecessor.Position < p.reach {
		return p.core.fail(fmt.Errorf("tag %d continues %v, and objects were copied as of %v: %w",
			t.Tag, t.Predecessor.Position, p.reach, ErrSyncDiverged))
	}
	if _, mark := t.Encode(t.Mark.Time); !mark.Same(t.Mark) {
		return corrupt("tag %d: its chain is %v where its content gives %v", t.Tag, t.Mark.Chain, mark.Chain)
	}
	p.core.mu.Lock()
	defer p.core.mu.Unlock()
	p.tags = append(p.tags, *t)
	return nil
}

// rewind drops the claims that follow the mark to, and moves the store's position back to that mark. It fails if any
// entry other than a claim follows the mark. It also flags the journal as having to be replaced by an empty one. It
// changes only memory, and the caller takes the checkpoint.
func (p *progress) rewind(to events.Mark) error {
	p.core.checkpointing.Lock()
	defer p.core.checkpointing.Unlock()
	p.core.applying.Lock()
	defer p.core.applying.Unlock()
	if err := p.core.usable(); err != nil {
		return err
	}

	// keep is the number of tags that stay: those up to the tag of the mark.
	keep, _ := slices.BinarySearchFunc(p.tags, to.Position.Tag()+1, func(t events.TagClaimed, tag events.Tag) int {
		return int(int64(t.Tag) - int64(tag))
	})
	switch {
	case !p.consistent():
		return fault.New(fault.NotReady, "rewind: %w", ErrSyncing)
	case keep == len(p.tags) || !p.tags[keep].Predecessor.Same(to):
		return fault.New(fault.NotReady, "rewind: no tag of this history continues %v", to.Position)
	case p.applied.Entries != to.Entries || p.applied.Bytes != to.Bytes:
		return fault.New(fault.NotReady, "rewind: there are entries after %v", to.Position)
	}

	// A mark that was taken from a claim's Predecessor has no time, so the time of that claim is used.
	if to.Time == 0 {
		to.Time = p.tags[keep].Mark.Time
	}
	// The next checkpoint deletes the records of the dropped tags. Only the first p.tagsSaved tags have records.
	for _, t := range p.tags[keep:max(keep, p.tagsSaved)] {
		p.goneTags = append(p.goneTags, t.Tag)
	}
	p.core.mu.Lock()
	defer p.core.mu.Unlock()
	p.tags = slices.Clone(p.tags[:keep])
	p.tagsSaved = min(p.tagsSaved, keep)
	p.stepEnd = to.Position
	p.applied = to
	p.seq = 0
	p.reach = min(p.reach, to.Position) // replay has already passed it
	p.newJournal = true
	p.core.metaDirty = true
	return nil
}

// beginSync adopts a source's history up to a mark. The caller holds core.applying.
func (p *progress) beginSync(identity Identity, mark events.Mark, tags []events.TagClaimed) {
	p.syncing = true
	p.core.metaDirty = true
	p.reach = mark.Position
	p.setProvenance(provenance{Recorded: true, Copied: max(p.reach, 1), Corrected: p.provenance.Corrected}) // until recordFill knows more
	p.core.mu.Lock()
	defer p.core.mu.Unlock()
	p.identity = identity
	p.applied = mark
	p.stepEnd = mark.Position
	p.tags = slices.Clone(tags)
}

// endSync ends a first sync in memory, and the caller takes the checkpoint. reached is the source's position after it
// had listed its objects, and logged is the end of the source's journal at that time. The copy is consistent once
// replay has passed both reached and the newest copied object, and p.reach becomes the later of the two. That position
// must not be beyond logged, or replay would never get there.
func (p *progress) endSync(reached, logged events.Position) error {
	p.core.applying.Lock()
	defer p.core.applying.Unlock()
	if err := p.core.usable(); err != nil {
		return err
	}
	if !p.syncing {
		return fault.New(fault.NotReady, "%w", ErrNotSyncing)
	}
	if reached < p.applied.Position {
		return fault.New(fault.NotReady, "source at %v, sync from %v: %w", reached, p.applied.Position, ErrStale)
	}
	if max(p.reach, reached) > logged {
		return corrupt("copies up to %v of a source at %v whose journal ends at %v", p.reach, reached, logged)
	}
	p.syncing = false
	p.core.metaDirty = true
	p.reach = max(p.reach, reached)
	return nil
}

// becomeReplacement records in memory that this staging copy is to replace the main copy, and needs a new journal.
// number is the resync request that this completes. keep is the name under which the old copy is retained, or empty if
// it is to be destroyed. The caller takes the checkpoint.
func (p *progress) becomeReplacement(number uint64, keep string) error {
	p.core.applying.Lock()
	defer p.core.applying.Unlock()
	if err := p.core.usable(); err != nil {
		return err
	}
	if !p.consistent() {
		return fault.New(fault.NotReady, "%w", ErrSyncing)
	}
	if len(keep) > stringMax {
		return fault.New(fault.Usage, "a name of %d bytes", len(keep))
	}
	p.resync = resync{number: max(number, p.resync.number), replaces: true, keep: keep}
	p.newJournal = true
	p.core.metaDirty = true
	p.core.mu.Lock()
	defer p.core.mu.Unlock()
	p.seq = 0
	return nil
}

// gather adds the identity, the resync state and the changed tags to a checkpoint, and marks them as saved. The caller
// holds core.applying.
func (p *progress) gather(c *commit) {
	c.identity = p.identity
	c.goneTags = p.goneTags
	c.newJournal = p.newJournal
	c.resync = p.resync
	c.tags = slices.Clone(p.tags[p.tagsSaved:])
	p.tagsSaved = len(p.tags)
	p.goneTags = nil
}

// load reads the store's position as of the last checkpoint, and returns the state record.
func (p *progress) load(tx *bbolt.Tx) (s state, err error) {
	d, err := readRecord(tx, bucketMain, keyIdentity)
	if err != nil {
		return s, err
	}
	p.identity = d.identity()
	if !d.finish() {
		return s, corrupt("the identity in the metadata is damaged")
	}
	if d, err = readRecord(tx, bucketMain, keyState); err != nil {
		return s, err
	}
	s = d.state()
	if !d.finish() {
		return s, corrupt("the state in the metadata is damaged")
	}

	p.committed = s.commit
	p.applied = s.commit.mark
	p.seq = s.commit.seq
	p.stepEnd = s.commit.mark.Position
	p.reach = s.reach
	p.syncing = s.syncing
	p.newJournal = tx.Bucket([]byte(bucketMain)).Get([]byte(keyNewJournal)) != nil
	if err := errors.Join(p.loadResync(tx), p.loadProvenance(tx)); err != nil {
		return s, err
	}
	return s, p.loadTags(tx, s.tags)
}

func (p *progress) loadTags(tx *bbolt.Tx, count uint64) error {
	err := each(tx, bucketTags, 4, count, func(key []byte, d *decoder) error {
		t, err := events.DecodeTagClaimed(d.Rest())
		if err != nil {
			return corrupt("tag %x in the metadata: %v", key, err) // not wrapped: it must not match as a damaged journal
		}
		if uint32(t.Tag) != binary.BigEndian.Uint32(key) {
			return corrupt("tag %d in the metadata lies under %x", t.Tag, key)
		}
		// The claim outlasts the transaction, so none of its fields may point into bbolt's memory-mapped file.
		p.tags = append(p.tags, *t)
		return nil
	})
	p.tagsSaved = len(p.tags)
	return err
}

// loadResync reads the resync record. A copy has none before its first checkpoint.
func (p *progress) loadResync(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyResync)) == nil {
		return nil
	}
	d, err := readRecord(tx, bucketMain, keyResync)
	if err != nil {
		return err
	}
	p.resync = d.resync()
	if !d.finish() {
		return corrupt("the resync record in the metadata is damaged")
	}
	return nil
}

func (p *progress) loadProvenance(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyProvenance)) == nil {
		return nil
	}
	err := readJSON(tx, keyProvenance, &p.provenance)
	p.corrected.Store(int64(p.provenance.Corrected))
	return err
}
