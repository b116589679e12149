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

// setQuarantine stops applying changes to an image. An image that is already quarantined keeps its first cause, but can
// become absent. applying is held.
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

// quarantineDependents quarantines, as absent, every image that depends on a damaged layer, and marks all restore
// points as partial. applying is held.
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

// dependsOn reports whether a layer is in the chain of the image or of one of its snapshots. applying is held.
func (img *Image) dependsOn(below *layer) bool {
	return img.active.isAtOrAbove(below) ||
		slices.ContainsFunc(img.snapshots, func(s *Snapshot) bool { return s.layer.isAtOrAbove(below) })
}

// lacksContent reports whether a snapshot covers entries that its quarantined image lacks. applying is held.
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

// loadQuarantine reads which images are quarantined. An unknown image was created after the checkpoint: replay creates
// it again, and meets the same error.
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

// quarantineFailed quarantines the images whose files have failed too often. Such an image is as of the last
// checkpoint, plus possibly parts of later writes.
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

// writtenLayers returns the layers in whose files entries may have changed blocks that the image shows. Besides the
// active one that is a parent with which it may have been merged: before a crash undid the merge, that file was the
// active one. A shared file is never merged into. kept is the result of snapshotted.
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

// distrust makes the blocks unproven that an interrupted entry may have left without their checksums, because that
// entry will never be applied again. applying and all stripes are held.
func (img *Image) distrust(kept map[*layer]bool) {
	img.core.chain.Lock()
	defer img.core.chain.Unlock()
	for _, l := range img.writtenLayers(kept) {
		l.distrust()
	}
}

// distrustImages is distrust for all images. applying is held.
func (cat *catalogue) distrustImages() {
	kept := cat.snapshotted()
	cat.core.metaDirty = true // Close must not end the recovery before a checkpoint has this
	for _, img := range cat.images {
		img.lockAll()
		img.distrust(kept)
		img.unlockAll()
	}
}

// skipIfQuarantined reports whether a change is skipped because the image is quarantined, and unstages it if so.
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

// tolerateWriteError reports whether a file's error may be transient: an EIO that has not yet recurred too often. If
// so, it remembers the failure for Close to record, and the caller must fail the store. entry is the entry that failed,
// and last the last one planned. applying is held.
func (f *failedFiles) tolerateWriteError(number uint32, entry, last events.Position, cause error) bool {
	before := f.before[number]
	recurs := before.count >= failuresTolerated && entry <= before.until
	if !errors.Is(cause, syscall.EIO) || recurs {
		return false
	}
	f.failedWrite = &failedWrite{number: number, until: last, cause: cause}
	return true
}

// recordFailedWrite records the write that has failed the store. checkpointing and applying are held.
func (f *failedFiles) recordFailedWrite() {
	if w := f.failedWrite; w != nil {
		_ = f.recordFailure(w.number, w.until, w.cause) // on error, one more failure is tolerated
	}
}

// recordFailure durably counts a failure of a file if isPermanent(cause), and returns cause. If the count cannot be
// stored either, the problem is not confined to one file. checkpointing is held.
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

// clearUpTo forgets the failures that a checkpoint at a position proves to be over. checkpointing is held.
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
