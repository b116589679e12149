package replica

import (
	"context"
	"iter"
	"time"

	"tidemark/events"
)

// NoteSafe is [Notes.NoteSafe].
func (r *Replica) NoteSafe(mark events.Mark, sequence uint64) error {
	return r.notes.NoteSafe(mark, sequence)
}

// NotedSafe is [Notes.NotedSafe].
func (r *Replica) NotedSafe() (events.Mark, uint64) { return r.notes.NotedSafe() }

// NoteDue is [Notes.NoteDue].
func (r *Replica) NoteDue(sequence uint64) error { return r.notes.NoteDue(sequence) }

// NotedDue is [Notes.NotedDue].
func (r *Replica) NotedDue() (uint64, bool) { return r.notes.NotedDue() }

// ForgetDue is [Notes.ForgetDue].
func (r *Replica) ForgetDue() error { return r.notes.ForgetDue() }

// Compact is [Compactor.Compact].
func (r *Replica) Compact(ctx context.Context) (more bool, err error) {
	return r.compactor.Compact(ctx)
}

// Pull is [Compactor.Pull].
func (r *Replica) Pull(ctx context.Context, image events.ImageID) (left uint64, err error) {
	return r.compactor.Pull(ctx, image)
}

// PinLayers is [Compactor.PinLayers].
func (r *Replica) PinLayers() (release func()) {
	return r.compactor.PinLayers()
}

// ImprintObject is [Reader.ImprintObject].
func (r *Replica) ImprintObject(id LayerID, index uint64) (Imprint, error) {
	return r.reader.ImprintObject(id, index)
}

// ShownObject is [Reader.ShownObject].
func (r *Replica) ShownObject(like LayerRecord, index uint64, buf []byte) (ObjectCopy, error) {
	return r.reader.ShownObject(like, index, buf)
}

// OutlineAt is [Witnesses.OutlineAt].
func (r *Replica) OutlineAt(at events.Position) (w *OutlineWitness, passed bool) {
	return r.witnesses.OutlineAt(at)
}

// RepairAt is [Witnesses.RepairAt].
func (r *Replica) RepairAt(image events.ImageID, index uint64, repair ObjectCopy) (*Witness, error) {
	return r.witnesses.RepairAt(image, index, repair)
}

// LayerObjects is [Reader.LayerObjects].
func (r *Replica) LayerObjects(id LayerID) (iter.Seq2[uint64, uint64], error) {
	return r.reader.LayerObjects(id)
}

// CopyObject is [Reader.CopyObject].
func (r *Replica) CopyObject(id LayerID, index uint64, buf []byte) (ObjectCopy, error) {
	return r.reader.CopyObject(id, index, buf)
}

// KeepRemoved is [Trash.KeepRemoved].
func (r *Replica) KeepRemoved(keep time.Duration) error {
	return r.trash.KeepRemoved(keep)
}

// KeepNoMore is [Trash.KeepNoMore].
func (r *Replica) KeepNoMore() error {
	return r.trash.KeepNoMore()
}

// KeepsRemoved is [Trash.KeepsRemoved].
func (r *Replica) KeepsRemoved() time.Duration {
	return r.trash.KeepsRemoved()
}

// HasTrash is [Trash.Any].
func (r *Replica) HasTrash() bool {
	return r.trash.Any()
}

// Trash is [Trash.Images].
func (r *Replica) Trash() []Trashed {
	return r.trash.Images()
}

// DropTrashed is [Trash.Drop].
func (r *Replica) DropTrashed(match func(*Trashed) bool) error {
	return r.trash.Drop(match)
}

// ReadErrors is [Reader.ReadErrors].
func (r *Replica) ReadErrors() uint64 {
	return r.reader.ReadErrors()
}

// Unreadable is [Reader.Unreadable].
func (r *Replica) Unreadable() []Unreadable {
	return r.reader.Unreadable()
}

// ReadAgain is [Reader.ReadAgain].
func (r *Replica) ReadAgain() {
	r.reader.ReadAgain()
}

// Digest is [Reader.Digest].
func (r *Replica) Digest(v View, index uint64) (ObjectDigest, error) {
	return r.reader.Digest(v, index)
}

// ReadBlocks is [Reader.ReadBlocks].
func (r *Replica) ReadBlocks(v View, index uint64, wanted []uint64) (ObjectCopy, error) {
	return r.reader.ReadBlocks(v, index, wanted)
}

// NextObject is [Reader.NextObject].
func (r *Replica) NextObject(v View, index uint64) (next uint64, ok bool, err error) {
	return r.reader.NextObject(v, index)
}

// DigestAt is [Witnesses.DigestAt].
func (r *Replica) DigestAt(image events.ImageID, index uint64, version events.Position) (*DigestWitness, error) {
	return r.witnesses.DigestAt(image, index, version)
}
