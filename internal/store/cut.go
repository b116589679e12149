package store

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"tidemark/events"
)

// Tracker records which blocks the entries change from one [Cut] to the next. It takes a bit for each block of a changed
// object, and stores nothing.
type Tracker struct {
	store *Store
	changes
}

// Track begins to record which blocks the entries change. known lists the images whose present content the caller
// already has. For any other image, the first [Cut] contains all of its data.
func (st *Store) Track(known ...events.ImageID) *Tracker {
	t := &Tracker{st, changes{images: map[events.ImageID]*imageChanges{}}}
	for _, id := range known {
		t.images[id] = newImageChanges()
	}
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	st.catalogue.tracked = append(st.catalogue.tracked, &t.changes)
	return t
}

// Stop ends the recording.
func (t *Tracker) Stop() {
	cat := t.store.catalogue
	cat.core.applying.Lock()
	defer cat.core.applying.Unlock()
	cat.tracked = slices.DeleteFunc(cat.tracked, func(c *changes) bool { return c == &t.changes })
}

// Recall records the blocks that a message has changed, for a message that may have been applied before the tracker
// began. Call it before the first [Tracker.Cut], with every message after the position since. It reports false if the
// message may have changed blocks without saying which, as a rollback or a claim after lost entries does.
func (t *Tracker) Recall(m events.JournalMessage, since events.Position) bool {
	t.store.core.applying.Lock()
	defer t.store.core.applying.Unlock()
	switch m := m.(type) {
	case *events.TagClaimed:
		return m.Reason != events.TagLost
	case *events.Batch:
		for _, e := range m.Entries {
			c, changesData := changeOf(e.Event)
			if !changesData {
				if !leavesContent(e.Event, since) {
					return false
				}
				continue
			}
			if img := t.store.catalogue.images[c.image]; img != nil && c.valid() {
				t.beforeWrite(img, &c)
			}
		}
	}
	return true
}

// leavesContent reports whether an event is known to change no block of an image that exists both before and after the
// event. The caller checks all events after the position since. The finish of an operation does not say what the
// operation does, so it passes only if the operation's start is among the checked events.
func leavesContent(e events.Event, since events.Position) bool {
	switch e := e.(type) {
	case events.OperationStarted:
		return leavesContent(e.Intent, since)
	case events.OperationFinished:
		return e.Started > since // then its start was checked
	case events.Flushed, events.ImageCreated, events.ImageCloned, events.ImageRemoved, events.ImageRenamed, events.ImageLinked,
		events.ImageUnlinked, events.MetadataSet, events.MetadataRemoved, events.SnapshotsCreated, events.SnapshotsFrozen,
		events.SnapshotRemoved, events.SnapshotRenamed, events.SnapshotProtected, events.SnapshotUnprotected,
		events.ScheduleSet, events.ScheduleRemoved, events.ScheduleRan:
		return true
	}
	return false
}

// Cut is the changed blocks of all images as they were at one applied, and therefore safe, position. Entries go on being
// applied while it is read.
type Cut struct {
	Mark    events.Mark
	Images  []*CutImage // by name
	Omitted []ImageInfo // local or quarantined; by name
	// Blocks counts the changed blocks that have data.
	Blocks uint64

	tracker *Tracker
	taken   map[events.ImageID]*imageChanges
}

// CutImage is an image in a [Cut].
type CutImage struct {
	Info     ImageInfo
	Metadata map[string]string
	// Kept is how many bytes of the earlier content still count, at most its size. The rest is zeroes, unless changed.
	Kept uint64

	reader   *Reader
	saved    *savedBlocks
	objects  []*cutObject // ascending
	released int          // of objects
	replayed events.Position
}

// Cut returns a view of the blocks that entries have changed since the last cut, as they are now, and begins a new
// recording. It reads no data. While the cut is open, blocks that it needs are saved in spool before entries overwrite
// them. The caller must close the cut before taking the next one.
func (t *Tracker) Cut(spool Spool) (*Cut, error) {
	st := t.store
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if err := st.core.usable(); err != nil {
		return nil, err
	}
	if st.progress.syncing || st.progress.catchingUp() || st.Recovering() {
		return nil, ErrSyncing
	}

	c := &Cut{Mark: st.progress.applied, tracker: t, taken: t.images}
	t.images = map[events.ImageID]*imageChanges{}
	t.saved = &savedBlocks{spool: spool, objects: map[events.ImageID]map[uint64]*cutObject{}}
	replayed := st.clients.All().Replayed
	byName := func(a, b *Image) int { return cmp.Compare(a.Name(), b.Name()) }
	for _, img := range slices.SortedFunc(maps.Values(st.catalogue.images), byName) {
		info := img.info()
		if info.Local() || info.Quarantine != nil {
			c.Omitted = append(c.Omitted, info)
			continue
		}
		one := &CutImage{Info: info, Metadata: img.Metadata(), reader: st.reader, saved: t.saved, replayed: replayed[img.id]}
		one.gather(img.active, c.taken[img.id])
		c.Images = append(c.Images, one)
		t.images[img.id] = newImageChanges()
		t.saved.objects[img.id] = map[uint64]*cutObject{}
		for _, o := range one.objects {
			t.saved.objects[img.id][o.index] = o
			c.Blocks += uint64(o.data.Count())
		}
	}
	return c, nil
}

// gather fills m.objects with the changed objects of the image whose uppermost layer is l. It divides their changed
// blocks into data and holes. If changed is nil, the image counts as all new, and every object that was ever changed is
// listed with all of its data.
func (m *CutImage) gather(l *layer, changed *imageChanges) {
	shown := func(index uint64) BlockSet { return l.visible(index, newObjectBitmap(l.objectSize).words).words }
	if changed == nil {
		for index := uint64(0); index < l.objects.count; index = l.nextIndex(index) {
			if l.everChanged(index) {
				m.objects = append(m.objects, &cutObject{index: index, version: l.version(index), data: shown(index)})
			}
		}
		return
	}
	m.Kept = min(changed.kept, m.Info.Size)
	for _, index := range slices.Sorted(maps.Keys(changed.objects)) {
		if index < l.objects.count {
			blocks := BlockSet(changed.objects[index].words)
			data := shown(index)
			m.objects = append(m.objects, &cutObject{
				index: index, version: l.version(index), data: blocks.Intersect(data), holes: blocks.Except(data),
			})
		}
	}
}

// Close ends the cut. stored says whether the caller has stored the cut's changes. If not, they are merged back into
// the tracker's record, so that the next cut has them again.
func (c *Cut) Close(stored bool) {
	t := c.tracker
	t.store.core.applying.Lock()
	defer t.store.core.applying.Unlock()
	t.saved = nil
	if stored {
		return
	}
	for id, later := range t.images {
		earlier := c.taken[id]
		if earlier == nil { // the image was all new, and stays so
			delete(t.images, id)
			continue
		}
		t.images[id] = earlier
		earlier.kept = min(earlier.kept, later.kept)
		for index, blocks := range later.objects {
			earlier.add(index, blocks)
		}
	}
}

// Data yields the offset and the length of each changed range that has data, in ascending order.
func (m *CutImage) Data() iter.Seq2[uint64, uint64] {
	return m.ranges(0, func(o *cutObject) BlockSet { return o.data })
}

// Holes is like Data, for the ranges that were discarded.
func (m *CutImage) Holes() iter.Seq2[uint64, uint64] {
	return m.ranges(0, func(o *cutObject) BlockSet { return o.holes })
}

// NextData returns the first offset of [CutImage.Data] from the given one on, or else the image's size.
func (m *CutImage) NextData(offset uint64) uint64 {
	first, _ := m.find(offset)
	for from, length := range m.ranges(first, func(o *cutObject) BlockSet { return o.data }) {
		if from+length > offset {
			return max(from, offset)
		}
	}
	return m.Info.Size
}

// ranges yields the offset in the image and the length of each group of consecutive blocks, in the objects from
// m.objects[first] on. Only the blocks in of(object) count.
func (m *CutImage) ranges(first int, of func(*cutObject) BlockSet) iter.Seq2[uint64, uint64] {
	return func(yield func(offset, length uint64) bool) {
		for _, o := range m.objects[first:] {
			for from, to := range of(o).Runs() {
				offset := o.index*m.Info.ObjectSize + from*BlockSize
				if offset >= m.Info.Size || !yield(offset, min((to-from)*BlockSize, m.Info.Size-offset)) {
					return
				}
			}
		}
	}
}

// find returns the place in m.objects of the object that contains an offset, or else of the next one, and whether the cut
// has that object.
func (m *CutImage) find(offset uint64) (int, bool) {
	byIndex := func(o *cutObject, index uint64) int { return cmp.Compare(o.index, index) }
	return slices.BinarySearchFunc(m.objects, offset/m.Info.ObjectSize, byIndex)
}

// ChangedSince reports whether a range may differ from what it was at an earlier position of this history.
func (m *CutImage) ChangedSince(p events.Position, offset, length uint64) bool {
	for at := offset - offset%m.Info.ObjectSize; at < offset+length; at += m.Info.ObjectSize {
		// An object that is not listed counts as changed, because a shrink may have dropped it together with its version.
		if i, found := m.find(at); !found || m.objects[i].version > p {
			return true
		}
	}
	// A replayed write keeps the version that it first had, so the objects' versions do not show it.
	return m.replayed > p
}

// ReadAt fills p with the content at offset, which must be the beginning of a block. Everything outside
// [CutImage.Data] reads as zeroes. It may be called concurrently.
func (m *CutImage) ReadAt(p []byte, offset uint64) error {
	clear(p)
	for len(p) > 0 {
		from := offset % m.Info.ObjectSize
		// A read locks its object. The pieces are small, so that an entry that writes to the object does not wait long.
		n := min(uint64(len(p)), m.Info.ObjectSize-from, checkedBlocks*BlockSize)
		if i, found := m.find(offset); found {
			if err := m.readObject(m.objects[i], from, p[:n]); err != nil {
				return err
			}
		}
		p = p[n:]
		offset += n
	}
	return nil
}

// readObject fills p with the content that an object had when the cut was taken, from byte from of the object on.
// Entries may have overwritten blocks since, but each such block was first saved in the spool, a temporary file.
//
// So it reads the live image first, and then replaces the saved blocks with those from the spool. The order matters:
// any block that had been overwritten by the time of the first read is certain to be in the spool afterwards.
func (m *CutImage) readObject(o *cutObject, from uint64, p []byte) error {
	wanted := BlockRange(from/BlockSize, blockEnd(from+uint64(len(p)))/BlockSize).Intersect(o.data)
	each := func(blocks BlockSet, read func(at uint64, p []byte) error) error {
		for first, end := range blocks.Runs() {
			part := p[first*BlockSize-from : min(end*BlockSize-from, uint64(len(p)))]
			if err := read(first*BlockSize, part); err != nil {
				return err
			}
		}
		return nil
	}

	err := m.reader.withView(View{Image: m.Info.ID}, o.index, func(l *layer) error {
		return each(wanted, func(at uint64, p []byte) error { return l.read(o.index, at, p) })
	})

	m.saved.mu.Lock()
	saved, place := o.saved, o.place
	err = cmp.Or(m.saved.err, err)
	m.saved.mu.Unlock()
	if err != nil {
		return err
	}
	return each(wanted.Intersect(saved), func(at uint64, p []byte) error {
		_, err := m.saved.spool.ReadAt(p, int64(place+at))
		return err
	})
}

// Release promises that the caller reads nothing before offset any more. The blocks of the objects that end by then are
// no longer saved when entries overwrite them.
func (m *CutImage) Release(offset uint64) {
	m.saved.mu.Lock()
	defer m.saved.mu.Unlock()
	for ; m.released < len(m.objects); m.released++ {
		index := m.objects[m.released].index
		end := min((index+1)*m.Info.ObjectSize, m.Info.Size)
		if end > offset {
			return
		}
		delete(m.saved.objects[m.Info.ID], index)
	}
}
