package store

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store/lineage"
)

// forkStepBytes is about how much of a journal a fork applies at once.
const forkStepBytes = 8 << 20

// ForkDir returns the folder in which a [Fork] is built that is to become, or to restore, the store in dir.
func ForkDir(dir string) string { return dir + ".fork" }

// DropFork destroys the fork for the store in dir, if there is one.
func DropFork(fsys vfs.FS, dir string) error { return destroyAny(fsys, ForkDir(dir)) }

// Fork is a directory as it was at one position. It shares the layer files of a restore point by hard links, and holds
// the entries from there to the position in layers of its own. One goroutine uses it: [Fork.Replay],
// [Fork.FinishReplay], and then either [Fork.Install], or [Fork.Images] and [Fork.Changes].
type Fork struct {
	// Admit is called before a step of the replay adds about bytes to the disk. Its error ends the replay. It may be nil.
	Admit func(bytes uint64) error

	store         *Store
	fsys          vfs.FS
	dir           string // the folder of the store that the fork is for
	from          events.Position
	until         events.Position
	firstOwnLayer LayerID // the first layer that is not shared with the source

	pending      []events.JournalMessage
	bytes        uint64 // of the history, where the last message ended
	pendingBytes uint64 // estimated disk space that pending needs
}

// Fork starts a fork at the restore point from, to be replayed up to until. It is for the store in dir, which must be
// on the same filesystem.
func (st *Store) Fork(dir string, id Identity, from, until events.Position) (_ *Fork, err error) {
	fsys := st.files.FS
	if err := DropFork(fsys, dir); err != nil {
		return nil, err
	}
	f := &Fork{fsys: fsys, dir: dir, from: from, until: until}
	if f.store, err = Create(fsys, ForkDir(dir), id); err != nil {
		return nil, err
	}
	if err := f.begin(st); err != nil {
		return nil, errors.Join(fmt.Errorf("go back to restore point %v: %w", from, err), f.Discard())
	}
	return f, nil
}

// begin gives the fork's store the source's state at the restore point, after a checkpoint of the source. No other
// goroutine can reach the fork's store yet, so its locks are not taken.
func (f *Fork) begin(source *Store) error {
	source.core.compacting.Lock() // closed layers stay as they are
	defer source.core.compacting.Unlock()
	point, err := source.restorePoints.usable(f.from)
	if err != nil {
		return err
	}
	if !source.Consistent() {
		return fault.New(fault.NotReady, "%w", ErrSyncing)
	}
	// Checkpoint first, so that after a crash the source cannot find a shared layer active and write to it.
	if _, err := source.checkpoint(); err != nil {
		return err
	}

	st := f.store
	for _, id := range point.layers() {
		for id != 0 && st.layers.byID[id] == nil { // the layer and its ancestors, down to one that is shared already
			if id, err = f.share(source, id); err != nil {
				return err
			}
		}
	}

	f.firstOwnLayer = st.layers.next
	f.bytes = point.Bytes
	st.restorePoints.transient = true
	st.restorePoints.used = true
	st.operations.unfinished = slices.Clone(point.Unfinished)
	st.catalogue.schedules.ignored = true
	if err := f.arrange(point); err != nil {
		return err
	}
	return st.jobs.adopt(point.Jobs)
}

// share links a layer of the source into the fork, and returns the number of its parent. Until arrange, the parent is a
// placeholder with only that number.
func (f *Fork) share(source *Store, id LayerID) (parent LayerID, err error) {
	source.core.applying.Lock()
	defer source.core.applying.Unlock()
	if _, err := source.restorePoints.usable(f.from); err != nil { // it may have been dropped meanwhile
		return 0, err
	}
	return f.store.layers.share(source.layers.byID[id])
}

// share adds a closed layer of another store, whose applying is held. The result is that of [Fork.share].
func (ls *layerStore) share(from *layer) (parent LayerID, err error) {
	record := from.record()
	l := newLayerOf(record)
	l.parent = &layer{id: record.Parent}
	ls.next = max(ls.next, from.id+1)
	ls.add(l)
	return record.Parent, ls.shareContent(l, from)
}

// arrange links the shared layers to their parents, and puts the restore point's images on top.
func (f *Fork) arrange(point *RestorePoint) error {
	st := f.store
	for _, l := range st.layers.byID {
		l.parent = st.layers.byID[l.parent.id]
	}
	rs := &records{images: slices.Clone(point.Images), snapshots: slices.Clone(point.Snapshots)}
	for i, img := range rs.images {
		closed := st.layers.byID[img.Layer]
		rs.images[i].Layer = st.layers.create(img.ID, closed.objectSize, closed.size, closed).id
	}
	for _, l := range st.layers.byID {
		rs.layers = append(rs.layers, l.record())
	}
	rs.next.image = point.NextImage
	rs.next.snapshot = point.NextSnapshot
	rs.next.layer = st.layers.next
	if err := rs.check(); err != nil {
		return err
	}
	st.catalogue.build(rs)
	st.catalogue.nextImage = point.NextImage
	st.catalogue.nextSnapshot = point.NextSnapshot
	return nil
}

// Replay takes the next message of the source's journal, starting with the one that holds the restore point. The caller
// has checked that each continues the one before. Entries outside the fork's range are skipped.
func (f *Fork) Replay(m events.JournalMessage) error {
	b, ok := m.(*events.Batch)
	if !ok || b.End.Position <= f.from || b.Position(0) > f.until {
		return nil
	}

	part := *b // cut down to the entries after f.from, up to f.until
	if f.until < b.End.Position {
		part.Entries = b.Entries[:f.until-b.Position(0)+1]
		part.End.Position = f.until
	}
	if f.from >= b.Position(0) {
		part.Entries = part.Entries[f.from-b.Position(0)+1:]
		part.First = f.from.Entry() + 1
	}
	if len(part.Entries) == 0 {
		return nil
	}
	f.pending = append(f.pending, &part)
	logged := b.End.Bytes - f.bytes
	f.pendingBytes += logged + uint64(f.store.Growth(part.Entries...))
	f.bytes = b.End.Bytes
	if part.Open() || f.pendingBytes < forkStepBytes {
		return nil
	}
	return f.applyPending()
}

// applyPending applies the pending messages, if Admit allows the space that they need.
func (f *Fork) applyPending() error {
	if f.Admit != nil && f.pendingBytes > 0 {
		if err := f.Admit(f.pendingBytes); err != nil {
			return err
		}
	}
	f.pendingBytes = 0
	st := f.store
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	err := st.applyMessages(f.pending)
	clear(f.pending)
	f.pending = f.pending[:0]
	if errors.Is(err, ErrNoRestorePoint) {
		return f.errRestoring()
	}
	return err
}

func (f *Fork) errRestoring() error {
	return fault.New(fault.NotFound, "at %v the directory was being restored: choose a point in time before or after that", f.until)
}

// FinishReplay ends the replay. A run that extends beyond the fork's position is not applied. Jobs and clients belong
// to the source and are dropped: a parent whose reads a clone served becomes a copy of that clone.
func (f *Fork) FinishReplay() error {
	if err := f.applyPending(); err != nil {
		return err
	}
	st := f.store
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	for _, j := range st.jobs.open() {
		if j.Restores() && j.ID() != f.until {
			return f.errRestoring()
		}
		if !j.ServesParentReads() {
			continue
		}
		stop := events.JobDecided{Ending: events.JobStopped}
		if err := st.jobs.decide(j, stop, stamp{position: f.until, version: f.until}); err != nil {
			return err
		}
	}
	st.jobs.set(nil)
	st.operations.unfinished = nil
	st.operations.started = nil
	return errors.Join(st.clients.adopt(clienttable.Table{}), st.CheckIntact())
}

// Spoilers returns the bad blocks of the source's layers that the replay has overwritten in part. That leaves bad blocks
// in the fork's own layers, which no other copy can repair. So repair these at the source, and make the fork again.
func (f *Fork) Spoilers() (shared []Damage) {
	record := f.store.Integrity().damage
	spoiled := map[uint64]BlockSet{}
	for _, d := range f.ownDamage() {
		spoiled[d.Index] = spoiled[d.Index].Union(d.Blocks)
	}
	for _, at := range record.damagedObjects() {
		blocks := record.blocks(at).Intersect(spoiled[at.index])
		if blocks != nil && at.layer.id < f.firstOwnLayer {
			shared = append(shared, Damage{Layer: at.layer.id, Index: at.index, Blocks: blocks})
		}
	}
	return shared
}

// ownDamage returns the damage in the layers that the fork does not share with its source.
func (f *Fork) ownDamage() []Damage {
	return slices.DeleteFunc(f.store.Integrity().Damaged(), func(d Damage) bool { return d.Layer < f.firstOwnLayer })
}

// Install closes the fork and durably renames it to the folder that it was made for. Its history begins at the fork's
// position, so the versions in shared layers precede all later ones. No journal leads there from an empty state, so a
// node without these files cannot mistake the directory for an empty one. at is the time of its first mark.
func (f *Fork) Install(ctx context.Context, at events.Instant) error {
	st := f.store
	st.progress.applied = events.Mark{Position: f.until, Chain: lineage.CloneChain(st.Identity().History), Time: at}
	st.core.metaDirty = true
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := st.files.syncFolder(); err != nil { // a checkpoint syncs only the names of created files, not of links
		return err
	}
	// There is no gradual writeback, because the caller waits and only one replay's data are dirty.
	if _, err := st.syncAndCommit(); err != nil {
		return err
	}
	if err := st.Close(); err != nil {
		return err
	}
	if err := f.fsys.Rename(ForkDir(f.dir), f.dir); err != nil {
		return err
	}
	return f.fsys.SyncDir(filepath.Dir(f.dir))
}

// Discard closes the fork and destroys it, unless it was installed.
func (f *Fork) Discard() error { return errors.Join(f.store.Close(), DropFork(f.fsys, f.dir)) }

// ForkedImage is an image of a fork, with the entry that rebases the source's image onto the same restore point layer.
type ForkedImage struct {
	ImageRecord
	Restored events.ImageRestored
	Bytes    uint64 // estimated size of [Fork.Changes]
}

// Images returns the fork's images, by number.
func (f *Fork) Images() []ForkedImage {
	records, _ := f.store.catalogue.records()
	all := make([]ForkedImage, len(records))
	for i, img := range records {
		e := events.ImageRestored{
			Point: f.from, Image: img.ID, Size: img.Size, ObjectSize: img.ObjectSize, Overlap: blockEnd(img.Size),
			Names: append([]string{img.Name}, img.Links...), Parent: img.Parent,
		}

		// Walk down the fork's own layers, to the first that it shares with the source.
		l := f.store.layers.byID[img.Layer]
		blocks := uint64(0)
		for ; l != nil && l.id >= f.firstOwnLayer; l = l.parent {
			e.Overlap = min(e.Overlap, l.overlap)
			blocks += l.used
		}
		if l != nil {
			e.Layer = uint32(l.id)
			if img.Size < l.size { // the block with the new end is among the changes, and must not be filled from below
				e.Overlap = min(e.Overlap, img.Size/BlockSize*BlockSize)
			}
		}
		all[i] = ForkedImage{ImageRecord: img, Restored: e, Bytes: min(blocks*BlockSize, img.Size)}
	}
	return all
}

// CheckChanges returns an error if [Fork.Changes] would meet a bad block, which no journal entry can express.
func (f *Fork) CheckChanges(image ImageRecord) error {
	for _, d := range f.store.Integrity().DamagedIn(View{Image: image.ID}, 0, image.Size) {
		if d.Layer >= f.firstOwnLayer {
			firstBad := slices.Collect(d.Blocks.All())[0]
			offset := d.Index*image.ObjectSize + firstBad*BlockSize
			return fmt.Errorf("the block at %d of image %s is bad in the history, and was overwritten in part since restore point %v",
				offset, image.Name, f.from)
		}
	}
	return nil
}

// Changes calls each, in order, with the changes that an image of the fork has above the restore point's layer: zeroes,
// discards, and writes of at most [events.PayloadMax], whose buffer is reused. Each block appears once, however often
// it was written.
func (f *Fork) Changes(image events.ImageID, each func(events.Event) error) error {
	top := f.store.catalogue.images[image].active
	touched := map[uint64]*bitmap{}
	for l := top; l != nil && l.id >= f.firstOwnLayer; l = l.parent {
		l.objects.each(0, func(index uint64, o *object) bool {
			if index < top.objects.count && (o.blocks != nil || o.hidden != nil) {
				touched[index] = touched[index].union(o.blocks).union(o.hidden)
			}
			return true
		})
	}
	buffer := make([]byte, events.PayloadMax)
	for _, index := range slices.Sorted(maps.Keys(touched)) {
		if err := top.changes(image, index, touched[index], buffer, each); err != nil {
			return err
		}
	}
	return nil
}

// changes calls each with events that reproduce the layer's content in the blocks of an object that are set in which.
func (l *layer) changes(image events.ImageID, index uint64, which *bitmap, buffer []byte, each func(events.Event) error) error {
	base := index * l.objectSize
	visible := l.visible(index, make([]uint64, len(which.words)))
	blocks := blockEnd(min(l.objectSize, l.size-base)) / BlockSize
	return which.runs(blocks, func(from, to uint64) error {
		for from < to {
			limit := min(to, from+uint64(len(buffer))/BlockSize)
			allocated, end := visible.run(from, limit)
			offset := base + from*BlockSize
			data := buffer[:min(base+end*BlockSize, l.size)-offset]
			var change events.Event = events.Discarded{Image: image, Offset: offset, Length: uint64(len(data))}
			if allocated {
				if err := l.read(index, from*BlockSize, data); err != nil {
					return err
				}
				if allZero(data) {
					change = events.Zeroed{Image: image, Offset: offset, Length: uint64(len(data))}
				} else {
					change = events.Written{Image: image, Offset: offset, Data: data}
				}
			}
			if err := each(change); err != nil {
				return err
			}
			from = end
		}
		return nil
	})
}
