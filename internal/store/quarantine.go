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
func (img *Image) setQuarantine(a Quarantine) {
	a.Cause = strings.ToValidUTF8(a.Cause[:min(len(a.Cause), causeMax)], "")
	if before := img.quarantine; before != nil {
		absent := before.Absent || a.Absent
		a, a.From = *before, min(before.From, a.From)
		a.Absent = absent
	}
	img.change(func(attributes *attributes) { attributes.quarantine = &a })
}

// quarantineDependents quarantines, as absent, every image that depends on a damaged layer, and marks all restore
// points as partial. applying is held.
func (cat *catalogue) quarantineDependents(bad *layer, a Quarantine) {
	a.Absent = true
	cat.restorePoints.markPartial()
	for _, img := range cat.images {
		if img.dependsOn(bad) {
			img.setQuarantine(a)
			cat.layers.clearMissing(img.id)
		}
	}
}

// dependsOn reports whether a layer is in the chain of the image or of one of its snapshots. applying is held.
func (img *Image) dependsOn(below *layer) bool {
	return img.active.isAtOrAbove(below) || slices.ContainsFunc(img.snapshots, func(s *Snapshot) bool { return s.layer.isAtOrAbove(below) })
}

// lacksContent reports whether a snapshot covers entries that its quarantined image lacks. applying is held.
func (s *Snapshot) lacksContent() bool {
	a := s.image.quarantine
	return a != nil && (a.Absent || s.position >= a.From)
}

// CheckContent returns an error if the snapshot has no content here, because it was taken of a quarantined image.
func (s *Snapshot) CheckContent() error {
	s.catalogue.core.mu.RLock()
	a := s.image.quarantine
	s.catalogue.core.mu.RUnlock()
	if a == nil || (!a.Absent && s.position < a.From) {
		return nil
	}
	return fault.New(fault.NotReady, "snapshot %q has no content here: its image lacks what was written from %v on: %w: %s", s.Name(), a.From, ErrQuarantined, a.Cause)
}

// CheckContent returns an error if this store has none of the image's content.
func (img *Image) CheckContent() error {
	if a := img.readTarget().Quarantine(); a != nil && a.Absent {
		return fault.New(fault.NotReady, "image %q has no content here: %w: %s", img.Name(), ErrQuarantined, a.Cause)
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
		if a := img.attributes.quarantine; a != nil {
			all = append(all, QuarantinedImage{img.id, img.names[0], *a})
		}
	}
	slices.SortFunc(all, func(a, b QuarantinedImage) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// quarantineFailed quarantines the images whose files have failed too often. Such an image is as of the last
// checkpoint, plus possibly parts of later writes.
func (cat *catalogue) quarantineFailed(files map[uint32]fileFailure) {
	for _, l := range cat.layers.byID {
		u := files[l.number]
		if u.count <= failuresTolerated {
			continue
		}
		applied := cat.progress.applied
		a := Quarantine{From: applied.Position + 1, Since: applied.Time, Cause: fmt.Sprintf("its file could not be synced: %s", u.cause)}
		if img := cat.images[l.owner]; img != nil && img.active == l {
			img.setQuarantine(a)
			img.distrust(cat.snapshotted())
		} else {
			cat.quarantineDependents(l, a)
		}
	}
}

// writtenLayers returns the layers in whose files entries may have changed blocks that the image shows. Besides the
// active one that is a parent with which it may have been merged: before a crash undid the merge, that file was the
// active one. A shared file is never merged into. kept is the result of snapshotted.
func (img *Image) writtenLayers(kept map[*layer]bool) []*layer {
	if p := img.active.parent; p != nil && !kept[p] && img.catalogue.restorePoints.layerRefs[p.id] == 0 && !p.shared() {
		return []*layer{img.active, p}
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
	if !errors.Is(cause, syscall.EIO) || (before.count >= failuresTolerated && entry <= before.until) {
		return false
	}
	f.failedWrite = &failedWrite{number, last, cause}
	return true
}

// recordFailedWrite records the write that has failed the store. checkpointing and applying are held.
func (f *failedFiles) recordFailedWrite() {
	if f.failedWrite != nil {
		_ = f.recordFailure(f.failedWrite.number, f.failedWrite.until, f.failedWrite.cause) // on error, one more failure is tolerated
	}
}

// recordFailure durably counts a failure of a file if isPermanent(cause), and returns cause. If the count cannot be
// stored either, the problem is not confined to one file. checkpointing is held.
func (f *failedFiles) recordFailure(number uint32, until events.Position, cause error) error {
	if !isPermanent(cause) {
		return cause
	}
	before := f.failures[number]
	f.failures[number] = fileFailure{before.count + 1, max(until, before.until), cause.Error()[:min(len(cause.Error()), causeMax)]}
	return errors.Join(cause, f.meta.storeFileFailures(f.failures))
}

// clearUpTo forgets the failures that a checkpoint at a position proves to be over. checkpointing is held.
func (f *failedFiles) clearUpTo(at events.Position) {
	maps.DeleteFunc(f.failures, func(_ uint32, u fileFailure) bool { return u.until <= at })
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
		f.failures[d.uint32()] = fileFailure{d.Uint(), events.Position(d.Uint()), d.string()}
	}
	if !d.finish() {
		return corrupt("the record of failed files in the metadata is damaged")
	}
	f.before = maps.Clone(f.failures)
	return nil
}
