package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clienttable"
)

// SyncStart is the source's state at the message boundary where a first sync begins.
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

	Jobs        []Job                    `json:"jobs,omitempty"`
	Keep        events.HistoryConfigured `json:"keep,omitzero"`
	Points      []*RestorePoint          `json:"points,omitempty"`
	Clients     clienttable.Table        `json:"clients,omitzero"`
	Schedules   ScheduleTable            `json:"schedules,omitzero"`
	FormerNames FormerNames              `json:"former_names,omitempty"`

	// Empty lists the layers that have no objects, in ascending order. The follower need not ask for theirs: replay brings
	// any that they get later.
	Empty []LayerID `json:"empty,omitempty"`

	// Sequence is the sequence, in the source's journal, of the message that ends at Mark. It is only a hint.
	Sequence uint64 `json:"sequence,omitempty"`
}

// SyncStart returns the state with which a follower begins a first sync from this store. The follower then copies the
// objects of all layers in any order, and replays from the mark. The caller should pin the layers
// ([Compactor.PinLayers]) until they are copied. It fails with [ErrSyncing] while this store is not consistent itself.
func (st *Store) SyncStart() (SyncStart, error) {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if !st.progress.consistent() {
		return SyncStart{}, fault.New(fault.NotReady, "be the source of a sync: %w", ErrSyncing)
	}
	if err := st.CheckIntact(); err != nil {
		return SyncStart{}, fmt.Errorf("be the source of a sync: %w", err)
	}

	s := SyncStart{
		History: st.Identity().History, Mark: st.Applied(), Tags: st.Tags(),
		Layers: st.catalogue.layerRecords(), Unfinished: slices.Clone(st.operations.unfinished),
		NextImage: st.catalogue.nextImage, NextSnapshot: st.catalogue.nextSnapshot, NextLayer: st.layers.next,
		Sequence: st.progress.seq,
	}
	s.Images, s.Snapshots = st.catalogue.records()
	s.Jobs = st.jobs.all
	s.Keep = st.restorePoints.retention
	s.Points = st.restorePoints.points
	s.Clients = st.clients.All()
	s.Schedules = st.catalogue.schedules.table
	s.FormerNames = st.catalogue.formerNames()
	for _, record := range s.Layers {
		if !st.layers.byID[record.ID].objects.any() {
			s.Empty = append(s.Empty, record.ID)
		}
	}
	return s, nil
}

// WithoutEmpty returns the given layers except those in [SyncStart].Empty, which have no objects to copy.
func (s *SyncStart) WithoutEmpty(layers []LayerRecord) []LayerRecord {
	return slices.DeleteFunc(slices.Clone(layers), func(l LayerRecord) bool {
		_, empty := slices.BinarySearch(s.Empty, l.ID)
		return empty
	})
}

// BeginSync starts a first sync in an empty store. It durably adopts the source's history, mark, tags, images,
// snapshots, layers and unfinished operations; the objects follow. An image that is too large for the filesystem is
// quarantined. It fails with [ErrExists] if the store is not empty, which includes an interrupted sync: resume that
// instead.
func (st *Store) BeginSync(start SyncStart) error {
	if err := st.adopt(start); err != nil {
		return fmt.Errorf("begin the first sync: %w", err)
	}
	if _, err := st.checkpoint(); err != nil {
		return fmt.Errorf("begin the first sync: %w", err)
	}
	return nil
}

// adopt gives an empty store the state with which a first sync begins: the source's history, position, images,
// snapshots, layers, jobs, restore points, clients and schedules, but no data. It validates that state first. An image
// that is too large for this filesystem is quarantined. It changes only memory, and the caller takes the checkpoint.
func (st *Store) adopt(start SyncStart) error {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if err := st.core.usable(); err != nil {
		return err
	}
	hasHistory := st.progress.syncing || st.progress.applied != (events.Mark{})
	hasHadImages := len(st.layers.byID) > 0 || st.catalogue.nextImage > 1
	if hasHistory || hasHadImages {
		return fault.New(fault.Exists, "the store is not empty: it %w", ErrExists)
	}
	rs, err := start.check()
	if err != nil {
		return err
	}
	identity := st.progress.identity
	identity.History = start.History
	if err := identity.check(); err != nil {
		return err
	}

	for _, record := range rs.layers {
		l := newLayerOf(record)
		l.parent = st.layers.byID[record.Parent]
		st.layers.add(l)
	}
	st.catalogue.build(rs)
	err = errors.Join(
		st.jobs.adopt(start.Jobs),
		st.restorePoints.adopt(start.Keep, start.Points),
		st.clients.adopt(start.Clients),
		st.catalogue.adoptSchedules(start.Schedules),
	)
	if err != nil {
		return st.core.fail(fmt.Errorf("the source: %w", err))
	}

	for _, img := range st.catalogue.images {
		if err := st.files.checkLargest(img.Size()); err != nil {
			img.setQuarantine(Quarantine{From: start.Mark.Position, Since: start.Mark.Time, Cause: describeCause(err), Absent: true})
			st.restorePoints.markPartial()
		}
	}

	st.operations.unfinished = slices.Clone(start.Unfinished)
	st.operations.started = slices.Clone(start.Unfinished)
	st.catalogue.adoptFormerNames(start.FormerNames)
	st.catalogue.nextImage = start.NextImage
	st.catalogue.nextSnapshot = start.NextSnapshot
	st.layers.next = start.NextLayer
	st.progress.beginSync(identity, start.Mark, start.Tags)
	return nil
}

// check validates the state that the source of a first sync has sent, and returns the records of its images, snapshots
// and layers. It rejects a state that no correct source can have had.
func (s *SyncStart) check() (*records, error) {
	rs := &records{images: slices.Clone(s.Images), snapshots: slices.Clone(s.Snapshots), layers: slices.Clone(s.Layers)}
	rs.next.image = s.NextImage
	rs.next.snapshot = s.NextSnapshot
	rs.next.layer = s.NextLayer
	if s.NextImage == 0 || s.NextSnapshot == 0 || s.NextLayer == 0 {
		return nil, corrupt("the source counts from zero")
	}
	slices.SortFunc(rs.layers, func(a, b LayerRecord) int { return cmp.Compare(a.ID, b.ID) })
	if err := rs.check(); err != nil {
		return nil, fmt.Errorf("the source: %w", err)
	}
	for i, t := range s.Tags {
		_, computed := t.Encode(t.Mark.Time)
		outOfOrder := i > 0 && t.Tag <= s.Tags[i-1].Tag
		if !computed.Same(t.Mark) || outOfOrder {
			return nil, corrupt("tag %d of the source is damaged", t.Tag)
		}
	}
	for _, p := range s.Points {
		if p == nil || p.Position > s.Mark.Position || p.NextImage == 0 || p.NextSnapshot == 0 {
			return nil, corrupt("the source has an invalid restore point")
		}
		if err := checkUnfinished(p.Unfinished, p.Jobs, p.Position); err != nil {
			return nil, err
		}
	}
	return rs, checkUnfinished(s.Unfinished, s.Jobs, s.Mark.Position)
}

// checkUnfinished rejects operations and jobs that a source cannot have had at a position.
func checkUnfinished(unfinished []Operation, jobs []Job, at events.Position) error {
	for i, o := range unfinished {
		outOfOrder := i > 0 && o.Started <= unfinished[i-1].Started
		if o.Intent == nil || o.Started > at || outOfOrder {
			return corrupt("operation %v of the source contradicts others", o.Started)
		}
	}
	for i, j := range jobs {
		outOfOrder := i > 0 && j.ID() <= jobs[i-1].ID()
		lacksEnding := !j.Open() && j.Ending == ""
		if j.ID() > at || outOfOrder || lacksEnding {
			return corrupt("job %v of the source contradicts others", j.ID())
		}
	}
	return nil
}

// NeedsLayer reports whether a first sync must copy a layer's objects. It need not if every image that uses the layer
// is quarantined as having no readable content.
func (st *Store) NeedsLayer(id LayerID) bool {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	l := st.layers.byID[id]
	if l == nil || st.CheckIntact() == nil {
		return true
	}
	for _, img := range st.catalogue.images {
		absent := img.quarantine != nil && img.quarantine.Absent
		if !absent && img.dependsOn(l) {
			return true
		}
	}
	return false
}

// InstallObject stores an object that a first sync has copied from its source, in place of whatever the layer has at
// that index. Blocks that were bad or had no reliable checksum at the source stay so. The next checkpoint makes the
// object durable.
//
// An object that lies beyond the image's end as of the sync's start is ignored, because replay creates it. An object
// that is older than the sync's start is [ErrStale], and one that contradicts itself has the code [fault.Corrupt]. If
// the file permanently rejects the data, the images that depend on the layer are quarantined, and the result is nil.
func (st *Store) InstallObject(layer LayerID, index uint64, c ObjectCopy) error {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if err := st.core.usable(); err != nil {
		return err
	}
	if !st.progress.syncing {
		return fault.New(fault.NotReady, "install %s: %w", layerObjectName(layer, index), ErrNotSyncing)
	}
	l := st.layers.byID[layer]
	if l == nil {
		return fault.New(fault.NotFound, "install %s: %w", layerObjectName(layer, index), ErrNotFound)
	}
	if index >= l.objects.count {
		return nil
	}

	blocks, hidden, err := c.check(st.progress.applied.Position, l.objects.full)
	if err != nil {
		return fmt.Errorf("install %s: %w", layerObjectName(layer, index), err)
	}
	unlock := st.catalogue.lockObject(l, index)
	defer unlock()
	err = l.install(index, c, blocks, hidden)
	if err != nil && isPermanent(err) { // retry once, to confirm that the error is permanent
		err = l.install(index, c, blocks, hidden)
	}
	if err != nil {
		err = fmt.Errorf("install %s: %w", layerObjectName(layer, index), err)
		if !isPermanent(err) {
			return st.core.fail(err)
		}
		applied := st.progress.applied
		st.catalogue.quarantineDependents(l, Quarantine{From: applied.Position, Since: applied.Time, Cause: describeCause(err)})
	}
	st.progress.reach = max(st.progress.reach, c.AtMost)
	return nil
}

// install replaces an object of the layer by c, which a first sync has copied from its source. It writes the data, and
// takes over the version and the state of each block. blocks and hidden are c's validated bitmaps of allocated and of
// discarded blocks. The caller has locked the object.
func (l *layer) install(index uint64, c ObjectCopy, blocks, hidden *bitmap) error {
	base := index * l.objectSize
	if o := l.objects.get(index); o != nil && o.blocks != nil {
		if err := l.punch(base, base+l.objectSize); err != nil {
			return err
		}
	}
	err := c.eachRun(c.checks(), func(first uint64, p []byte, checks []BlockCheck) error {
		return l.writeBlocks(index, first, p, checks)
	})
	if err != nil {
		return err
	}
	if c.Version == 0 && l.objects.get(index) == nil { // neither the source nor this copy has touched the object
		return nil
	}

	o := l.objects.ensure(index)
	l.replace(o, index, blocks, hidden)
	o.version = c.Version
	unproven := BlockSet(c.Blocks).Except(c.Good).Except(c.Bad)
	l.adopt(o, index, nil, copied{unproven: l.objects.bitmapOf(unproven), bad: l.objects.bitmapOf(c.Bad)})
	l.touch(o, index)
	return nil
}

// Synced reports whether a first sync has installed an object, and its version. After [Open] this reflects the last
// checkpoint, so an interrupted sync need copy only the other objects. An object that the source never touched counts
// as not installed.
func (st *Store) Synced(layer LayerID, index uint64) (version events.Position, ok bool) {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	l := st.layers.byID[layer]
	if l == nil {
		return 0, false
	}
	version = l.objects.version(index)
	return version, version != 0
}

// Syncing reports whether a first sync has begun and not ended.
func (st *Store) Syncing() bool {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	return st.progress.syncing
}

// Consistent reports whether the store holds exactly the state at [Store.Applied]: no first sync runs, and replay has
// reached the newest installed object. It does not account for writes that a crash interrupted: see [Open].
func (st *Store) Consistent() bool {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	return st.progress.consistent()
}

// Complete reports whether the store holds a state that the directory really had. [Store.Consistent] is not enough for
// that, because it is also true of an empty store that still waits for its first sync. The applied mark is read first.
// In the other order, a sync that began between the two reads would make the store seem complete.
func (st *Store) Complete() bool { return st.Applied() != (events.Mark{}) && st.Consistent() }

// EndSync durably ends a first sync: all objects are installed, and replay may begin.
//
// reached is the source's [Store.Applied] after it had listed its objects. Objects that the source dropped before then
// were not copied, so this store is not consistent until replay gets to that position. logged is the end of the
// source's journal at that time. If an installed object claims to include a later position, replay would wait for that
// position forever, so EndSync fails with [fault.Corrupt].
func (st *Store) EndSync(reached, logged events.Position) error {
	if err := st.progress.endSync(reached, logged); err != nil {
		return fmt.Errorf("end the first sync: %w", err)
	}
	st.integrity.recordFill()
	if _, err := st.checkpoint(); err != nil {
		return fmt.Errorf("end the first sync: %w", err)
	}
	return nil
}

// Reach returns the position that replay must reach before a synced copy is consistent, or zero once it is.
func (st *Store) Reach() events.Position {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	if !st.progress.catchingUp() {
		return 0
	}
	return st.progress.reach
}

// Layers returns all layers at a message boundary, parents before their children. A first sync copies the objects of
// each: at the source [Reader.LayerObjects] lists them and [Reader.CopyObject] reads one, and [Store.InstallObject]
// stores it here.
//
// If the source no longer has a layer, an entry after the sync's start has dropped it. Replay reaches that entry, so
// its objects are skipped. This holds only while the source's layers are pinned ([Compactor.PinLayers]). An interrupted
// sync loses the pin, and may resume only if [SyncStart.Continues] allows it.
func (st *Store) Layers() []LayerRecord {
	st.core.applying.Lock()
	defer st.core.applying.Unlock()
	return st.catalogue.layerRecords()
}

// Continues returns an error unless an interrupted first sync can resume and keep the objects that it has copied. s is
// the source's present state, and begunWith lists the source's layers when the sync began.
//
// A merge moves objects between layers, so the source must not have merged any during the interruption. Three things
// show that it may have. A layer is gone, or has another parent. An old layer has reappeared, because the source was
// killed before it had saved a merge. Or a layer could be merged now, in which case a partial merge cannot be ruled
// out.
func (s *SyncStart) Continues(begunWith []LayerRecord) error {
	now := make(map[LayerID]LayerRecord, len(s.Layers))
	known := make(map[LayerID]bool, len(begunWith))
	last := LayerID(0)
	for _, l := range s.Layers {
		now[l.ID] = l
	}
	for _, l := range begunWith {
		known[l.ID] = true
		last = max(last, l.ID)
		if l.Parent != now[l.ID].Parent || now[l.ID].ID == 0 {
			return fault.New(fault.NotReady, "the source has merged or dropped layer %d, or its parent", l.ID)
		}
	}

	children := make(map[LayerID]int, len(s.Layers))
	for _, l := range s.Layers {
		children[l.Parent]++
		if l.ID < last && !known[l.ID] {
			return fault.New(fault.NotReady, "the source has layer %d unmerged again", l.ID)
		}
	}

	// A layer is mergeable if it has one child, and no snapshot or restore point references it.
	for _, snapshot := range s.Snapshots {
		delete(children, snapshot.Layer)
	}
	for _, point := range s.Points {
		if point == nil {
			return corrupt("the source has an empty restore point")
		}
		for _, id := range point.layers() {
			delete(children, id)
		}
	}
	for _, l := range s.Layers {
		if children[l.ID] == 1 { // Compactor.nextWork may have chosen it for a merge
			return fault.New(fault.NotReady, "the source may have merged a part of layer %d", l.ID)
		}
	}
	return nil
}

// Limits for a directory listing from another site, checked before anything is allocated for it.
const (
	// listedMax bounds the images, the snapshots, the layers, the tags and the unfinished
	// operations, each.
	listedMax = 1 << 18
	// tokensMax bounds all names, values and brackets.
	tokensMax = 1 << 24
)

// DecodeSyncStart decodes a [SyncStart] from another site. One that lists more than any directory can have is rejected
// as corrupt before it is decoded.
func DecodeSyncStart(data []byte) (SyncStart, error) {
	var start SyncStart
	err := decodeListing(data, &start)
	return start, err
}

// DecodeOutline is DecodeSyncStart for an [Outline].
func DecodeOutline(data []byte) (Outline, error) {
	var outline Outline
	err := decodeListing(data, &outline)
	return outline, err
}

func decodeListing(data []byte, out any) error {
	if err := checkListing(data, tokensMax); err != nil {
		return err
	}
	if err := json.Unmarshal(data, out); err != nil {
		return corrupt("another site's listing: %w", err)
	}
	return nil
}

// checkListing protects against a JSON object from another site that would take too much memory to decode. It counts
// the elements of the object's lists without retaining them. It rejects a list that is longer than listedMax, and more
// than maxTokens tokens in all.
func checkListing(data []byte, maxTokens int) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	depth := 0  // 1 in the object, 2 in one of its lists, 3 in an element of a list
	listed := 0 // elements of the list that is being read
	for tokens := 0; tokens == 0 || depth > 0; tokens++ {
		token, err := dec.Token()
		switch {
		case err != nil:
			return corrupt("another site's listing: %w", err)
		case tokens > maxTokens:
			return corrupt("another site's listing is larger than any directory: more than %d names and values", maxTokens)
		}

		delim, _ := token.(json.Delim)
		switch delim {
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		}
		opens := delim == '{' || delim == '['
		startsElement := (depth == 3 && opens) || (depth == 2 && delim == 0) // a nested element, or a plain value
		switch {
		case depth <= 1:
			listed = 0
		case startsElement:
			listed++
			if listed > listedMax {
				return corrupt("another site's listing is larger than any directory: more than %d of a kind", listedMax)
			}
		}
	}
	if dec.More() {
		return fmt.Errorf("another site's listing: %w", corrupt("something follows it"))
	}
	return nil
}
