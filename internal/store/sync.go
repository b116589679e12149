package store

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clienttable"
)

// SyncStart is what a first sync begins with: the source between two messages.
type SyncStart struct {
	History   string              `json:"history"`
	Mark      events.Mark         `json:"mark"`
	Tags      []events.TagClaimed `json:"tags"` // all, oldest first
	Images    []ImageRecord       `json:"images"`
	NextImage events.ImageID      `json:"next_image"`

	Snapshots    []SnapshotRecord  `json:"snapshots"`
	Layers       []LayerRecord     `json:"layers"` // parents before their children
	Unfinished   []Operation       `json:"unfinished"`
	NextSnapshot events.SnapshotID `json:"next_snapshot"`
	NextLayer    LayerID           `json:"next_layer"`
	// The first release knows none of these four.
	Jobs    []Job                    `json:"jobs,omitempty"`
	Keep    events.HistoryConfigured `json:"keep,omitzero"`
	Points  []*RestorePoint          `json:"points,omitempty"`
	Clients clienttable.Table        `json:"clients,omitzero"`

	// Sequence is that of the message that ends at Mark in the source's journal: a hint.
	Sequence uint64 `json:"sequence,omitempty"`
}

// SyncStart returns what a follower begins a first sync from this replica with. It
// then copies the objects of all layers in any order, and afterwards replays from the
// mark. Until they are copied [Compactor.PinLayers] should be in force. It fails
// with [ErrSyncing] while this replica is not consistent itself.
func (r *Store) SyncStart() (SyncStart, error) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if !r.progress.consistent() {
		return SyncStart{}, fault.New(fault.NotReady, "be the source of a sync: %w", ErrSyncing)
	}
	if err := r.Whole(); err != nil {
		return SyncStart{}, fmt.Errorf("be the source of a sync: %w", err)
	}
	s := SyncStart{
		History: r.Identity().History, Mark: r.Applied(), Tags: r.Tags(),
		Layers: r.catalogue.layerRecords(), Unfinished: slices.Clone(r.operations.unfinished),
		NextImage: r.catalogue.nextImage, NextSnapshot: r.catalogue.nextSnapshot, NextLayer: r.layers.next, Sequence: r.progress.seq,
	}
	s.Images, s.Snapshots = r.catalogue.records()
	s.Jobs, s.Keep, s.Points, s.Clients = r.jobs.all, r.past.keep, r.past.points, r.clients.All()
	return s, nil
}

// BeginSync makes an empty replica one that is being synced: it adopts the source's
// history, mark, tags, images, snapshots, layers and unfinished operations, durably, and
// waits for the objects. An image that the filesystem could not hold is set aside. It fails with
// [ErrExists] when the replica is not empty, also when a sync began before: that one
// goes on where it was.
func (r *Store) BeginSync(start SyncStart) error {
	if err := r.adopt(start); err != nil {
		return fmt.Errorf("begin the first sync: %w", err)
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("begin the first sync: %w", err)
	}
	return nil
}

func (r *Store) adopt(start SyncStart) error {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if err := r.core.usable(); err != nil {
		return err
	}
	if r.progress.syncing || r.progress.applied != (events.Mark{}) || len(r.layers.byID) > 0 || r.catalogue.nextImage > 1 {
		return fault.New(fault.Exists, "the replica holds something: it %w", ErrExists)
	}
	rs, err := start.check()
	if err != nil {
		return err
	}
	identity := r.progress.identity
	identity.History = start.History
	if err := identity.check(); err != nil {
		return err
	}
	for _, record := range rs.layers {
		l := newLayerOf(record)
		l.parent = r.layers.byID[record.Parent]
		if err := r.layers.add(l); err != nil {
			return r.core.fail(err)
		}
	}
	r.catalogue.arrange(rs)
	if err := errors.Join(r.jobs.adopt(start.Jobs), r.past.adopt(start.Keep, start.Points), r.clients.adopt(start.Clients)); err != nil {
		return r.core.fail(fmt.Errorf("the source: %w", err))
	}
	for _, img := range r.catalogue.images {
		if err := r.files.checkLargest(img.Size()); err != nil {
			img.setAside(Aside{From: start.Mark.Position, Since: start.Mark.Time, Cause: plain(err), Absent: true})
			r.past.spoil()
		}
	}
	r.operations.unfinished, r.operations.started = slices.Clone(start.Unfinished), slices.Clone(start.Unfinished)
	r.catalogue.nextImage, r.catalogue.nextSnapshot, r.layers.next = start.NextImage, start.NextSnapshot, start.NextLayer
	r.progress.beginSync(identity, start.Mark, start.Tags)
	return nil
}

// check refuses a start that no source can have sent.
func (s *SyncStart) check() (*records, error) {
	rs := &records{images: slices.Clone(s.Images), snapshots: slices.Clone(s.Snapshots), layers: slices.Clone(s.Layers)}
	rs.next.image, rs.next.snapshot, rs.next.layer = s.NextImage, s.NextSnapshot, s.NextLayer
	if s.NextImage == 0 || s.NextSnapshot == 0 || s.NextLayer == 0 {
		return nil, corrupt("the source counts from zero")
	}
	slices.SortFunc(rs.layers, func(a, b LayerRecord) int { return cmp.Compare(a.ID, b.ID) })
	if err := rs.check(); err != nil {
		return nil, fmt.Errorf("the source: %w", err)
	}
	for i, t := range s.Tags {
		if _, mark := t.Encode(t.Mark.Time); !mark.Same(t.Mark) || i > 0 && t.Tag <= s.Tags[i-1].Tag {
			return nil, corrupt("tag %d of the source is damaged", t.Tag)
		}
	}
	for _, p := range s.Points {
		if p == nil || p.Position > s.Mark.Position || p.NextImage == 0 || p.NextSnapshot == 0 {
			return nil, corrupt("the source has a restore point that cannot be")
		}
		if err := checkUnderWay(p.Unfinished, p.Jobs, p.Position); err != nil {
			return nil, err
		}
	}
	return rs, checkUnderWay(s.Unfinished, s.Jobs, s.Mark.Position)
}

// checkUnderWay refuses operations and jobs that a source cannot have had at a position.
func checkUnderWay(unfinished []Operation, jobs []Job, at events.Position) error {
	for i, o := range unfinished {
		if o.Intent == nil || o.Started > at || i > 0 && o.Started <= unfinished[i-1].Started {
			return corrupt("operation %v of the source contradicts others", o.Started)
		}
	}
	for i, j := range jobs {
		if j.ID() > at || i > 0 && j.ID() <= jobs[i-1].ID() || !j.Open() && j.Ending == "" {
			return corrupt("job %v of the source contradicts others", j.ID())
		}
	}
	return nil
}

// Wants reports whether a first sync is to copy the objects of a layer: not if nothing that stands
// on it can be shown, because it was set aside.
func (r *Store) Wants(id LayerID) bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	l := r.layers.byID[id]
	if l == nil || r.Whole() == nil {
		return true
	}
	for _, img := range r.catalogue.images {
		if (img.aside == nil || !img.aside.Absent) && img.standsOn(l) {
			return true
		}
	}
	return false
}

// InstallObject puts a copy of a layer's object in place of what is there; the next
// checkpoint makes it durable. An object that lies beyond the image's end as of the
// sync's start is left out, because replay makes it. A copy that is older than the
// sync's start is [ErrStale], one that contradicts itself has the code [fault.Corrupt].
func (r *Store) InstallObject(layer LayerID, index uint64, c ObjectCopy) error {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if err := r.core.usable(); err != nil {
		return err
	}
	if !r.progress.syncing {
		return fault.New(fault.NotReady, "install %s: %w", layerObjectName(layer, index), ErrNotSyncing)
	}
	l := r.layers.byID[layer]
	if l == nil {
		return fault.New(fault.NotFound, "install %s: %w", layerObjectName(layer, index), ErrNotFound)
	}
	if index >= l.objects.count {
		return nil
	}
	blocks, hidden, err := c.check(r.progress.applied.Position, l.objects.full)
	if err != nil {
		return fmt.Errorf("install %s: %w", layerObjectName(layer, index), err)
	}
	defer r.catalogue.lockObject(l, index)()
	err = l.install(index, c, blocks, hidden)
	if err != nil && lasting(err) { // does it?
		err = l.install(index, c, blocks, hidden)
	}
	if err != nil {
		err = fmt.Errorf("install %s: %w", layerObjectName(layer, index), err)
	}
	switch {
	case err != nil && lasting(err):
		r.catalogue.setAsideAbove(l, Aside{From: r.progress.applied.Position, Since: r.progress.applied.Time, Cause: plain(err)})
	case err != nil:
		return r.core.fail(err)
	}
	r.progress.reach = max(r.progress.reach, c.AtMost)
	return nil
}

// install writes a copy into the layer. The object's stripe is held.
func (l *layer) install(index uint64, c ObjectCopy, blocks, hidden *bitmap) error {
	base := index * l.objectSize
	if o := l.objects.get(index); o != nil && o.blocks != nil {
		if err := l.punch(base, base+l.objectSize); err != nil {
			return err
		}
	}
	data := c.Data
	for at := uint64(0); at < l.objectSize/BlockSize; {
		allocated, end := blocks.run(at, l.objectSize/BlockSize)
		if allocated {
			n := (end - at) * BlockSize
			l.unsynced = true
			if err := l.writeFile(base+at*BlockSize, data[:n]); err != nil {
				return err
			}
			data = data[n:]
		}
		at = end
	}
	if c.Version == 0 && l.objects.get(index) == nil {
		return nil
	}
	o := l.objects.make(index)
	l.replace(o, blocks, hidden)
	o.version = c.Version
	l.touch(o, index)
	return nil
}

// Synced reports whether a first sync has installed an object, and in which version:
// after [Open] the last checkpoint says which, so that a sync that was killed copies
// only the others. An object that the source never touched is not told apart from one
// that is still to come.
func (r *Store) Synced(layer LayerID, index uint64) (version events.Position, ok bool) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	l := r.layers.byID[layer]
	if l == nil {
		return 0, false
	}
	version = l.objects.version(index)
	return version, version != 0
}

// Syncing reports whether a first sync has begun and not ended.
func (r *Store) Syncing() bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.syncing
}

// Consistent reports whether the replica holds exactly what [Store.Applied] names:
// no first sync runs, and replay has gone as far as the newest copy that it installed.
// It knows nothing of what a crash interrupted: see [Open].
func (r *Store) Consistent() bool {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.progress.consistent()
}

// Complete reports whether the replica is a disk that once was. One that waits for its first
// sync is [Store.Consistent], and holds nothing. Its mark is read first, because a sync may begin in between.
func (r *Store) Complete() bool { return r.Applied() != (events.Mark{}) && r.Consistent() }

// EndSync ends a first sync, durably: all objects are installed, and replay may begin.
// reached is where the source had come ([Store.Applied] there) once its objects had
// been listed; an object that it dropped before is not in the list, and replay from
// the start needs it no longer from there on. logged is how far the source's journal
// reached then. A copy that claims to hold what lies behind that would be waited for for
// ever: it has the code [fault.Corrupt].
func (r *Store) EndSync(reached, logged events.Position) error {
	if err := r.progress.endSync(reached, logged); err != nil {
		return fmt.Errorf("end the first sync: %w", err)
	}
	if _, err := r.checkpointer.checkpoint(); err != nil {
		return fmt.Errorf("end the first sync: %w", err)
	}
	return nil
}

// Reach returns the position that replay must have passed before a copy that was synced is
// consistent; zero once it is.
func (r *Store) Reach() events.Position {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if !r.progress.catchingUp() {
		return 0
	}
	return r.progress.reach
}

// Layers returns all layers, parents before their children, as they are between two
// messages. A first sync copies the objects of each: [Reader.LayerObjects] lists them at
// the source, [Reader.CopyObject] reads one there, [Store.InstallObject] puts it here.
//
// A layer that the source no longer has was dropped by an entry behind the sync's start,
// which replay comes to: its objects are left out. That is so while the source holds its
// layers together ([Compactor.PinLayers]). A sync that was interrupted, so that it may
// not have, goes on only if [SyncStart.Continues] says so.
func (r *Store) Layers() []LayerRecord {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	return r.catalogue.layerRecords()
}

// Continues reports whether the layers of a source are those that a first sync waits for,
// begun from other layers, so that what was copied of them counts: none was merged into
// another, none was taken apart again (the source was killed before it had saved a merge),
// and none may be merged in part, for that nothing would show.
func (s *SyncStart) Continues(waiting []LayerRecord) error {
	now, known, last := make(map[LayerID]LayerRecord, len(s.Layers)), make(map[LayerID]bool, len(waiting)), LayerID(0)
	for _, l := range s.Layers {
		now[l.ID] = l
	}
	for _, l := range waiting {
		known[l.ID], last = true, max(last, l.ID)
		if l.Parent != now[l.ID].Parent || now[l.ID].ID == 0 {
			return fault.New(fault.NotReady, "the source has merged or dropped layer %d, or what it stood on", l.ID)
		}
	}
	children := make(map[LayerID]int, len(s.Layers))
	for _, l := range s.Layers {
		children[l.Parent]++
		if l.ID < last && !known[l.ID] {
			return fault.New(fault.NotReady, "the source has layer %d apart again", l.ID)
		}
	}
	for _, snapshot := range s.Snapshots {
		delete(children, snapshot.Layer)
	}
	for _, point := range s.Points {
		if point == nil {
			return corrupt("the source has a restore point that is none")
		}
		for _, id := range point.layers() {
			delete(children, id)
		}
	}
	for _, l := range s.Layers {
		if children[l.ID] == 1 { // see nextWork
			return fault.New(fault.NotReady, "the source may have merged a part of layer %d", l.ID)
		}
	}
	return nil
}
