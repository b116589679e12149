package store

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Quarantine returns why the image is quarantined, or nil if it is not.
func (img *Image) Quarantine() *Quarantine { return img.currentAttributes().quarantine }

// ErrQuarantined is returned for a request that a quarantined image cannot serve.
var ErrQuarantined = errors.New("it is quarantined here")

// setQuarantine quarantines an image, so that no further changes of data are applied to it. An image that is already
// quarantined keeps its first cause. But q can still move its first missing entry (From) back, and can declare that it
// has no readable content at all (Absent). The caller holds core.applying.
func (img *Image) setQuarantine(q Quarantine) {
	q.Cause = strings.ToValidUTF8(q.Cause[:min(len(q.Cause), causeMax)], "")
	if before := img.quarantine; before != nil {
		merged := *before
		merged.From = min(before.From, q.From)
		merged.Absent = before.Absent || q.Absent
		q = merged
	}
	img.change(func(a *attributes) { a.quarantine = &q })
}

// quarantineDependents quarantines every image whose content or snapshots use the damaged layer bad, as having no
// readable content. It also marks all restore points as partial, which makes them unusable in this copy. The caller
// holds core.applying.
func (cat *catalogue) quarantineDependents(bad *layer, q Quarantine) {
	q.Absent = true
	cat.restorePoints.markPartial()
	for _, img := range cat.images {
		if img.dependsOn(bad) {
			img.setQuarantine(q)
			cat.layers.clearMissing(img.id)
		}
	}
}

// dependsOn reports whether a layer is in the chain of the image or of one of its snapshots. The caller holds
// core.applying.
func (img *Image) dependsOn(below *layer) bool {
	return img.active.isAtOrAbove(below) ||
		slices.ContainsFunc(img.snapshots, func(s *Snapshot) bool { return s.layer.isAtOrAbove(below) })
}

// lacksContent reports whether a snapshot covers entries that its quarantined image lacks. The caller holds
// core.applying.
func (s *Snapshot) lacksContent() bool {
	q := s.image.quarantine
	return q != nil && (q.Absent || s.position >= q.From)
}

// CheckContent returns an error if the snapshot has no content here, because it was taken of a quarantined image.
func (s *Snapshot) CheckContent() error {
	s.catalogue.core.mu.RLock()
	q := s.image.quarantine
	s.catalogue.core.mu.RUnlock()
	if q == nil || (!q.Absent && s.position < q.From) {
		return nil
	}
	return fault.New(fault.NotReady, "snapshot %q has no content here: its image lacks what was written from %v on: %w: %s",
		s.Name(), q.From, ErrQuarantined, q.Cause)
}

// CheckContent returns an error if this store has none of the image's content.
func (img *Image) CheckContent() error {
	if q := img.readTarget().Quarantine(); q != nil && q.Absent {
		return fault.New(fault.NotReady, "image %q has no content here: %w: %s", img.Name(), ErrQuarantined, q.Cause)
	}
	return nil
}

// loadQuarantine reads from the metadata which images are quarantined. The record may name an unknown image, which was
// created after the last checkpoint. That image is ignored, because replay creates it again and meets the same error.
func (cat *catalogue) loadQuarantine(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyQuarantine)) == nil {
		return nil
	}
	d, err := readRecord(tx, bucketMain, keyQuarantine)
	if err != nil {
		return err
	}
	all := d.quarantined()
	if !d.finish() {
		return corrupt("the record of quarantined images in the metadata is damaged")
	}
	for _, a := range all {
		if img := cat.images[a.ID]; img != nil {
			img.quarantine = &a.Quarantine
		}
	}
	return nil
}

// quarantinedImages is [Store.QuarantinedImages].
func (cat *catalogue) quarantinedImages() []QuarantinedImage {
	cat.core.mu.RLock()
	defer cat.core.mu.RUnlock()
	var all []QuarantinedImage
	for _, img := range cat.images {
		if q := img.attributes.quarantine; q != nil {
			all = append(all, QuarantinedImage{ID: img.id, Name: img.names[0], Quarantine: *q})
		}
	}
	slices.SortFunc(all, func(a, b QuarantinedImage) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// quarantineFailed quarantines, when the store is opened, the images whose files have failed more than
// failuresTolerated times in a row. files has the failures by file number. If the image writes to the failing file, it
// keeps its content as of the last checkpoint, possibly with parts of later writes. If the file is that of a lower
// layer, every image that uses the layer is left without readable content.
func (cat *catalogue) quarantineFailed(files map[uint32]fileFailure) {
	for _, l := range cat.layers.byID {
		failure := files[l.number]
		if failure.count <= failuresTolerated {
			continue
		}
		applied := cat.progress.applied
		cause := fmt.Sprintf("its file could not be synced: %s", failure.cause)
		q := Quarantine{From: applied.Position + 1, Since: applied.Time, Cause: cause}
		if img := cat.images[l.owner]; img != nil && img.active == l {
			img.setQuarantine(q)
			img.distrust(cat.snapshotted())
		} else {
			cat.quarantineDependents(l, q)
		}
	}
}

// writtenLayers returns the layers whose files may hold writes to the image that the last checkpoint does not know.
// kept is the set of layers that snapshots reference.
//
// One is always the layer that the image writes to. Its parent is another if the two may have been merged since the
// checkpoint: entries then wrote to the parent's file, until a crash undid the merge. That cannot have happened if a
// snapshot or a restore point references the parent, or if another directory shares its file.
func (img *Image) writtenLayers(kept map[*layer]bool) []*layer {
	parent := img.active.parent
	if parent == nil {
		return []*layer{img.active}
	}
	referenced := kept[parent] || img.catalogue.restorePoints.layerRefs[parent.id] != 0
	if !referenced && !parent.shared() {
		return []*layer{img.active, parent}
	}
	return []*layer{img.active}
}

// distrust flags the checksums of the blocks that entries may have been writing as unreliable (unproven). It is called
// when an interrupted entry will never be applied again. Such an entry may have changed a block but not its checksum,
// and the block would otherwise count as damaged. kept is the set of layers that snapshots reference. The caller holds
// core.applying and all object locks of the image.
func (img *Image) distrust(kept map[*layer]bool) {
	img.core.chain.Lock()
	defer img.core.chain.Unlock()
	for _, l := range img.writtenLayers(kept) {
		l.distrust()
	}
}

// distrustImages flags the checksums of all blocks that entries may have been writing, in every image, as unreliable
// (unproven). It is called when entries that a crash has interrupted will never be applied again, so that a block may
// have changed without its checksum. The caller holds core.applying.
func (cat *catalogue) distrustImages() {
	kept := cat.snapshotted()
	// Until a checkpoint has stored the flags, the next opening must recover again. metaDirty keeps Close from recording
	// a clean close.
	cat.core.metaDirty = true
	for _, img := range cat.images {
		img.lockAll()
		img.distrust(kept)
		img.unlockAll()
	}
}

// skipIfQuarantined reports whether a change of data must be skipped because the image is quarantined. If so, it also
// removes the data that [Store.Stage] has made visible for the change. img may be nil.
func (img *Image) skipIfQuarantined(c *change, at stamp) bool {
	if img == nil || img.quarantine == nil {
		return false
	}
	if c.valid() {
		img.unstage(c, at.position)
	}
	return true
}

// failuresTolerated is how many consecutive failures of a file are tolerated. The kernel may have dropped the pages
// that it could not write, so each time the store is reopened and the journal replayed, which repairs a transient
// failure. After one more failure the image is quarantined, and the journal is no longer retained for it. The host
// backs off between openings, for several seconds in all, so a brief outage of the disk costs no image.
const failuresTolerated = 5

// failedFiles counts the consecutive failures of each layer file, across openings.
type failedFiles struct {
	meta        *metadata
	failures    map[uint32]fileFailure // by number; guarded by core.checkpointing
	before      map[uint32]fileFailure // failures as loaded at the opening; never changed
	failedWrite *failedWrite           // guarded by core.applying
}

// failedWrite is a failed write, to be recorded when the store is closed.
type failedWrite struct {
	number uint32 // of the file
	until  events.Position
	cause  error
}

// tolerateWriteError reports whether a failed write to the file with the given number should be retried by reopening
// the store, instead of quarantining the image. That is so for an EIO, unless the same entries have already failed in
// failuresTolerated openings in a row.
//
// If the result is true, the failure is remembered for Close to record, and the caller must fail the store. entry is
// the position of the entry that has failed, and last is that of the last entry that was being written with it. The
// caller holds core.applying.
func (f *failedFiles) tolerateWriteError(number uint32, entry, last events.Position, cause error) bool {
	before := f.before[number]
	recurs := before.count >= failuresTolerated && entry <= before.until
	if !errors.Is(cause, syscall.EIO) || recurs {
		return false
	}
	f.failedWrite = &failedWrite{number: number, until: last, cause: cause}
	return true
}

// recordFailedWrite records the write that has failed the store. The caller holds core.checkpointing and core.applying.
func (f *failedFiles) recordFailedWrite() {
	if w := f.failedWrite; w != nil {
		_ = f.recordFailure(w.number, w.until, w.cause) // on error, one more failure is tolerated
	}
}

// recordFailure durably counts a failure of the layer file with the given number, and returns cause. It counts only
// errors that may mean that the file will never work (see isPermanent). The count is cleared once a checkpoint reaches
// the position until. If the count cannot be stored either, that error is returned too, and the problem is not confined
// to one file. The caller holds core.checkpointing.
func (f *failedFiles) recordFailure(number uint32, until events.Position, cause error) error {
	if !isPermanent(cause) {
		return cause
	}
	before := f.failures[number]
	text := cause.Error()
	f.failures[number] = fileFailure{
		count: before.count + 1,
		until: max(until, before.until),
		cause: text[:min(len(text), causeMax)],
	}
	return errors.Join(cause, f.meta.storeFileFailures(f.failures))
}

// clearUpTo forgets the failures that a checkpoint at a position proves to be over. The caller holds
// core.checkpointing.
func (f *failedFiles) clearUpTo(at events.Position) {
	maps.DeleteFunc(f.failures, func(_ uint32, failure fileFailure) bool { return failure.until <= at })
}

// load reads which files could not be synced.
func (f *failedFiles) load(tx *bbolt.Tx) error {
	f.failures = make(map[uint32]fileFailure)
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyFileFailures)) == nil {
		return nil
	}
	d, err := readRecord(tx, bucketMain, keyFileFailures)
	if err != nil {
		return err
	}
	for range d.Count() {
		number := d.uint32()
		f.failures[number] = fileFailure{count: d.Uint(), until: events.Position(d.Uint()), cause: d.string()}
	}
	if !d.finish() {
		return corrupt("the record of failed files in the metadata is damaged")
	}
	f.before = maps.Clone(f.failures)
	return nil
}
