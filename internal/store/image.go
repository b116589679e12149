package store

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/stableid"
	"tidemark/internal/base/wait"
)

// stripeCount is how many locks the objects of an image share.
const stripeCount = 64

// stripe protects the objects whose index modulo stripeCount is its number: their table entries, their blocks in the
// file, and their staged changes.
type stripe struct {
	mu     sync.RWMutex
	staged map[uint64]segments // by object index; nil until needed
}

// Image is a block device of a directory. Its methods may be called concurrently, and
// fail with [ErrNotFound] once the image was removed.
type Image struct {
	core       *core
	catalogue  *catalogue
	id         events.ImageID
	objectSize uint64

	stripes [stripeCount]stripe
	// spanning keeps a read of several objects from seeing only part of a staged entry that spans objects. It is taken
	// before the stripes.
	spanning sync.RWMutex

	// Changed by the applier with all stripes held, in this order.
	size    atomic.Uint64
	version atomic.Uint64
	removed atomic.Bool
	active  *layer // read with a stripe held

	// servedBy is the clone that serves this image's reads while an active commit is ready, and nil otherwise.
	servedBy atomic.Pointer[Image]

	attributes // guarded by core.mu; only the applier changes them

	stale    bool // its record differs from the metadata; guarded by core.applying
	recorded bool // the metadata have a record of it; guarded by core.applying
}

// ImageInfo describes an image.
type ImageInfo struct {
	ID         events.ImageID  `json:"id"`
	Name       string          `json:"name"`
	Size       uint64          `json:"size"`        // bytes
	ObjectSize uint64          `json:"object_size"` // bytes
	Version    events.Position `json:"version"`     // of the image itself: its last operation
	Objects    uint64          `json:"objects"`     // of its own layer, how many hold data
	UsedBytes  uint64          `json:"used_bytes"`  // of its own layer, in whole blocks

	Names         []string          `json:"names"` // all, sorted; Name is the oldest
	Features      []string          `json:"features"`
	Snapshots     int               `json:"snapshots"`      // how many it has
	SnapshotLimit uint32            `json:"snapshot_limit"` // how many it may have
	Metadata      int               `json:"metadata"`       // how many keys it has
	Parent        events.ImageID    `json:"parent"`         // of a clone; 0: none
	Snapshot      events.SnapshotID `json:"snapshot"`       // the parent's snapshot that it is based on
	Layer         LayerID           `json:"layer"`          // the active layer
	Quarantine    *Quarantine       `json:"aside"`          // nil: not quarantined
}

// ID returns the image's number, which no other image of the directory ever has.
func (img *Image) ID() events.ImageID { return img.id }

// Size returns the image's size in bytes.
func (img *Image) Size() uint64 { return img.size.Load() }

// ObjectSize returns the size of the image's objects in bytes.
func (img *Image) ObjectSize() uint64 { return img.objectSize }

// Version returns the position of the last entry that was an operation on the image.
func (img *Image) Version() events.Position { return events.Position(img.version.Load()) }

// Info describes the image as it is between two messages.
func (img *Image) Info() ImageInfo {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	return img.info()
}

// info is Info for a caller that holds core.applying.
func (img *Image) info() ImageInfo {
	a := img.currentAttributes()
	l := img.active
	info := ImageInfo{
		ID: img.id, Name: a.names[0], Size: img.Size(), ObjectSize: img.objectSize, Version: img.Version(),
		Names: slices.Sorted(slices.Values(a.names)), Features: slices.Clone(a.features),
		Snapshots: len(a.snapshots), SnapshotLimit: a.limit, Metadata: len(a.metadata), Layer: l.id, Quarantine: a.quarantine,
	}
	info.Objects, info.UsedBytes = img.catalogue.usage(img, l)
	if a.parent != nil {
		info.Parent = a.parent.image.id
		info.Snapshot = a.parent.id
	}
	return info
}

// readTarget returns the image that serves this image's reads, which is normally img itself. While a job that commits a
// clone into its parent is ready, the clone serves the parent's reads. That remains so after the clone has replaced the
// parent (a pivot). The clone may later be replaced by a clone of its own, so readTarget may follow several links.
func (img *Image) readTarget() *Image {
	for clone := img.servedBy.Load(); clone != nil; clone = img.servedBy.Load() {
		img = clone
	}
	return img
}

// Shown returns the image whose content this one's reads show: its clone while an active commit is ready, or else itself.
func (img *Image) Shown() *Image { return img.readTarget() }

func (img *Image) stripe(index uint64) *stripe { return &img.stripes[index%stripeCount] }

func (img *Image) lockAll() {
	for i := range img.stripes {
		img.stripes[i].mu.Lock()
	}
}

func (img *Image) unlockAll() {
	for i := range img.stripes {
		img.stripes[i].mu.Unlock()
	}
}

// checkRange checks that the image exists and contains a range.
func (img *Image) checkRange(offset, length uint64) error {
	if img.removed.Load() {
		return fmt.Errorf("image %q was removed: %w", img.Name(), ErrNotFound)
	}
	if size := img.Size(); offset > size || length > size-offset {
		return fmt.Errorf("%d bytes at %d of image %q, which has %d: %w", length, offset, img.Name(), size, ErrRange)
	}
	return nil
}

// ReadAt fills p with the image's content at off, including staged changes. Each block is read atomically. Different
// blocks may be read at different times, but a staged entry is visible in all of them or in none. Unlike other
// implementations of io.ReaderAt, it reads nothing and fails with [ErrRange] if the range ends beyond the image.
func (img *Image) ReadAt(p []byte, off int64) (int, error) {
	for {
		shown := img.readTarget()
		n, err := shown.readAt(p, off)
		// While a clone is committed into this image, the clone may serve the reads. Read again if that has begun or ended
		// meanwhile, because the data may then be newer than anything that this image has ever contained.
		if shown == img.readTarget() {
			return n, err
		}
	}
}

// readAt fills p with this image's own content at off, one object at a time. Unlike [Image.ReadAt], it does so even
// while a clone that is being committed into the image serves the image's reads.
func (img *Image) readAt(p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, fmt.Errorf("read at %d: %w", off, ErrRange)
	}
	at := uint64(off)
	if err := img.checkRange(at, uint64(len(p))); err != nil {
		return 0, err
	}
	spansObjects := at%img.objectSize+uint64(len(p)) > img.objectSize
	if spansObjects {
		img.spanning.RLock()
		defer img.spanning.RUnlock()
	}

	done := 0
	for done < len(p) {
		index := at / img.objectSize
		from := at % img.objectSize
		n := int(min(uint64(len(p)-done), img.objectSize-from))
		if err := img.readObject(index, from, p[done:done+n]); err != nil {
			return done, err
		}
		done += n
		at += uint64(n)
	}
	return done, nil
}

// readObject fills p with the content of one object, from byte from of the object on. Staged changes, which are logged
// but not yet applied, are read from memory, and the gaps between them from the layers' files.
func (img *Image) readObject(index, from uint64, p []byte) error {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	base := index * img.objectSize
	if err := img.checkRange(base+from, uint64(len(p))); err != nil {
		return err // it shrank meanwhile
	}

	segs := s.staged[index]
	to := from + uint64(len(p))
	for i := segs.search(uint32(from)); i < len(segs) && uint64(segs[i].from) < to; i++ {
		staged := &segs[i]
		if start := uint64(staged.from); start > from { // applied data fill the gap before the segment
			if err := img.readApplied(index, from, p[:start-from]); err != nil {
				return err
			}
			p = p[start-from:]
			from = start
		}
		n := min(uint64(staged.to), to) - from
		staged.read(p[:n], uint32(from))
		p = p[n:]
		from += n
	}
	if from == to {
		return nil
	}
	return img.readApplied(index, from, p)
}

// readApplied reads a part of one object, without staged data. The caller holds the object's lock.
func (img *Image) readApplied(index, from uint64, p []byte) error {
	if img.active.parent != nil {
		img.core.chain.RLock()
		defer img.core.chain.RUnlock()
	}
	return img.active.read(index, from, p)
}

// ObjectVersion returns the position of the last applied entry that changed an object,
// 0 when none did or the image has no such object. Staged entries do not count.
func (img *Image) ObjectVersion(index uint64) events.Position {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	return img.versionOf(index)
}

// VisibleVersion is [Image.ObjectVersion] as readers see it. Readers also see staged entries, which are logged but not
// yet applied. So the position of such an entry counts as a version of the object too.
func (img *Image) VisibleVersion(index uint64) events.Position {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	version := img.versionOf(index)
	for _, g := range s.staged[index] {
		version = max(version, g.position)
	}
	return version
}

// versionOf returns the version of an object, or zero if it was never changed or lies beyond the image's end. The
// caller holds the object's lock (its stripe).
func (img *Image) versionOf(index uint64) events.Position {
	l := img.active
	if index >= l.objects.count {
		return 0
	}
	if v := l.objects.version(index); v != 0 {
		return v
	}
	if l.parent != nil {
		img.core.chain.RLock()
		defer img.core.chain.RUnlock()
	}
	return l.version(index)
}

// attributes are an image's properties other than its data. The slices and the map are replaced, never modified, so a
// copy of the struct may be read without a lock.
type attributes struct {
	names     []string // oldest first; at least one unless the image was removed
	features  []string // sorted
	metadata  map[string]string
	limit     uint32      // maximum number of snapshots
	snapshots []*Snapshot // by position
	parent    *Snapshot   // the snapshot that a clone is based on
	// grafted is set if a commit or a restore has put the image on layers that were created for other images. Compaction
	// does not copy those, as it would for a flattened clone.
	grafted    bool
	quarantine *Quarantine // nil if the image includes all applied entries
}

func (img *Image) currentAttributes() attributes {
	img.core.mu.RLock()
	defer img.core.mu.RUnlock()
	return img.attributes
}

// change calls f, with core.mu held, to modify the attributes, and marks them for the next checkpoint.
func (img *Image) change(f func(a *attributes)) {
	img.core.mu.Lock()
	defer img.core.mu.Unlock()
	names, snapshots := img.names, img.snapshots
	f(&img.attributes)
	if !slices.Equal(names, img.names) {
		img.catalogue.keepNames(snapshots, names)
	}
	img.stale = true
	img.core.metaDirty = true
}

// Name returns the image's oldest name.
func (img *Image) Name() string { return img.currentAttributes().names[0] }

// Names returns the image's names, sorted.
func (img *Image) Names() []string {
	return slices.Sorted(slices.Values(img.currentAttributes().names))
}

// Metadata returns a copy of the image's user metadata.
func (img *Image) Metadata() map[string]string {
	if m := img.currentAttributes().metadata; m != nil {
		return maps.Clone(m)
	}
	return map[string]string{}
}

// ReadOnly reports whether the image has [events.FeatureReadOnly]. The owner enforces it; Apply does not.
func (img *Image) ReadOnly() bool {
	a := img.currentAttributes()
	return a.has(events.FeatureReadOnly)
}

// Shared reports whether the image has [events.FeatureShared].
func (img *Image) Shared() bool {
	a := img.currentAttributes()
	return a.has(events.FeatureShared)
}

// Local reports whether the image has [events.FeatureLocal]. Apply ignores it: the owner stores the content elsewhere.
func (img *Image) Local() bool {
	a := img.currentAttributes()
	return a.has(events.FeatureLocal)
}

// Local reports whether the image has [events.FeatureLocal].
func (i ImageInfo) Local() bool { return slices.Contains(i.Features, events.FeatureLocal) }

func (a *attributes) has(feature string) bool {
	_, found := slices.BinarySearch(a.features, feature)
	return found
}

// Parent returns the snapshot that a clone is based on. ok is false if the image is not a clone, or was flattened.
func (img *Image) Parent() (image events.ImageID, snapshot events.SnapshotID, ok bool) {
	parent := img.currentAttributes().parent
	if parent == nil {
		return 0, 0, false
	}
	return parent.currentImage().id, parent.id, true
}

// Snapshots describes the image's snapshots, by position, as they are between two messages.
func (img *Image) Snapshots() []SnapshotInfo {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	children := img.catalogue.children()
	return lists.Map(img.snapshots, func(s *Snapshot) SnapshotInfo { return s.info(children[s]) })
}

// Snapshot returns a snapshot of the image by its name or its [Snapshot.UUID].
func (img *Image) Snapshot(name string) (*Snapshot, bool) {
	img.core.mu.RLock()
	defer img.core.mu.RUnlock()
	s, ok := img.attributes.snapshot(name)
	if !ok && len(name) == uuidLength {
		for _, s := range img.attributes.snapshots {
			if s.UUID() == name {
				return s, true
			}
		}
	}
	return s, ok
}

func (a *attributes) snapshot(name string) (*Snapshot, bool) {
	return lists.Find(a.snapshots, func(s *Snapshot) bool { return s.name == name })
}

// SnapshotInfo describes a snapshot.
type SnapshotInfo struct {
	ID        events.SnapshotID `json:"id"`
	Name      string            `json:"name"`
	Size      uint64            `json:"size"`       // bytes
	Position  events.Position   `json:"position"`   // it includes all entries up to here
	Created   events.Instant    `json:"created"`    // when its entry was published
	Protected bool              `json:"protected"`  // cannot be removed, may have clones
	Group     bool              `json:"group"`      // was taken of the whole directory
	Frozen    bool              `json:"frozen"`     // see [events.SnapshotsFrozen]
	Children  int               `json:"children"`   // number of clones based on it
	UsedBytes uint64            `json:"used_bytes"` // of its own layer, in whole blocks
}

// Snapshot is an image as it was at one position: a closed layer. Its methods may be called concurrently, and fail with
// [ErrNotFound] once it was removed.
type Snapshot struct {
	catalogue  *catalogue
	objectSize uint64
	id         events.SnapshotID
	size       uint64 // bytes
	position   events.Position
	created    events.Instant
	group      bool
	removed    chan struct{} // closed with core.chain held

	layer *layer // guarded by core.chain; only the applier and Compact change it

	// Guarded by core.mu; only the applier changes them.
	image     *Image // changes with a pivot
	name      string
	protected bool
	frozen    bool
	// imageNames are those that the image had when the snapshot was taken. They are nil until the image's names change.
	imageNames []string

	stale    bool // its record differs from the metadata; guarded by core.applying
	recorded bool // the metadata have a record of it; guarded by core.applying
}

// ID returns the snapshot's number, which no other snapshot of the directory ever has.
func (s *Snapshot) ID() events.SnapshotID { return s.id }

// Name returns the snapshot's name.
func (s *Snapshot) Name() string {
	s.catalogue.core.mu.RLock()
	defer s.catalogue.core.mu.RUnlock()
	return s.name
}

func (s *Snapshot) currentImage() *Image {
	s.catalogue.core.mu.RLock()
	defer s.catalogue.core.mu.RUnlock()
	return s.image
}

// Size returns the snapshot's size in bytes.
func (s *Snapshot) Size() uint64 { return s.size }

// Info describes the snapshot as it is between two messages.
func (s *Snapshot) Info() SnapshotInfo {
	s.catalogue.core.applying.Lock()
	defer s.catalogue.core.applying.Unlock()
	return s.info(s.catalogue.children()[s])
}

func (s *Snapshot) info(children int) SnapshotInfo {
	_, used := s.catalogue.usage(s.image, s.layer)
	return SnapshotInfo{
		ID: s.id, Name: s.name, Size: s.size, Position: s.position, Created: s.created,
		Protected: s.protected, Group: s.group, Frozen: s.frozen, Children: children, UsedBytes: used,
	}
}

// change modifies a snapshot's name or flags, and marks it for the next checkpoint.
func (s *Snapshot) change(f func()) {
	s.catalogue.core.mu.Lock()
	defer s.catalogue.core.mu.Unlock()
	f()
	s.stale = true
	s.catalogue.core.metaDirty = true
}

// Removed returns a channel that is closed when the snapshot is removed.
func (s *Snapshot) Removed() <-chan struct{} { return s.removed }

// usable checks that a range of the snapshot can be read. The caller holds core.chain.
func (s *Snapshot) usable(offset, length uint64) error {
	if wait.Fired(s.removed) {
		return fmt.Errorf("snapshot %q was removed: %w", s.Name(), ErrNotFound)
	}
	if offset > s.size || length > s.size-offset {
		return fmt.Errorf("%d bytes at %d of snapshot %q, which has %d: %w", length, offset, s.Name(), s.size, ErrRange)
	}
	return nil
}

// ReadAt fills p with the snapshot's content at off. Like [Image.ReadAt], it reads nothing and fails with [ErrRange] if
// the range ends beyond the snapshot.
func (s *Snapshot) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, fmt.Errorf("read at %d: %w", off, ErrRange)
	}
	// Check the whole range first, so that a bad range reads nothing.
	if err := s.withLayer(uint64(off), uint64(len(p)), func(*layer) error { return nil }); err != nil {
		return 0, err
	}

	objectSize := s.objectSize
	for done := 0; done < len(p); {
		at := uint64(off) + uint64(done)
		index := at / objectSize
		from := at % objectSize
		length := min(uint64(len(p)-done), objectSize-from)
		piece := p[done:][:length]
		err := s.withLayer(at, uint64(len(piece)), func(l *layer) error { return l.read(index, from, piece) })
		if err != nil {
			return done, err
		}
		done += len(piece)
	}
	return len(p), nil
}

// withLayer calls f with the snapshot's layer while chain is held for reading. It fails instead if the snapshot was
// removed or does not contain the range.
func (s *Snapshot) withLayer(offset, length uint64, f func(l *layer) error) error {
	s.catalogue.core.chain.RLock()
	defer s.catalogue.core.chain.RUnlock()
	if err := s.usable(offset, length); err != nil {
		return err
	}
	return f(s.layer)
}

// Extents reports which parts of a range are allocated. Errors and bounds are those of [Image.Extents].
func (s *Snapshot) Extents(offset, length uint64) (out []Extent, err error) {
	err = s.withLayer(offset, length, func(l *layer) error {
		out = gatherExtents(offset, length, l.objectSize, func(out []Extent, index, from, to uint64) []Extent {
			var words [ObjectSizeMax / BlockSize / 64]uint64
			// The bitmap is only read, so it need not be a writable copy (false).
			blocks := l.allocation(index, words[:wordsFor(l.objectSize/BlockSize)], false)
			return appendObjectExtents(out, blocks, from, to)
		})
		return nil
	})
	return out, err
}

// uuidLength is the length of a UUID in text form.
const uuidLength = 36

// SnapshotUUID identifies a snapshot, and so its content. Numbers and even positions can repeat after a history has
// split or lost its end, but the creation time in nanoseconds does not.
func SnapshotUUID(id events.SnapshotID, position events.Position, created events.Instant) string {
	return stableid.Snapshot(uint64(id), uint64(position), int64(created))
}

// UUID returns the snapshot's [SnapshotUUID].
func (s *Snapshot) UUID() string { return SnapshotUUID(s.id, s.position, s.created) }

// ImageUUID identifies an image within a history. See [Store.NewImageID] for histories that have diverged.
func (id Identity) ImageUUID(image events.ImageID) string {
	return stableid.Image(id.History, uint64(image))
}
