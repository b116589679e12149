package backup

import (
	"context"
	"errors"
	"iter"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/repair"
	"tidemark/internal/store"
)

// findSnapshot returns the newest snapshot of the whole directory whose name or UUID equals name. An empty name matches
// every such snapshot.
func findSnapshot(st *store.Store, name string) (newest store.SnapshotInfo, ok bool) {
	for s := range groupSnapshots(st) {
		matches := name == "" || name == s.Name || name == store.SnapshotUUID(s.ID, s.Position, s.Created)
		if matches && s.Position > newest.Position {
			newest = s
			ok = true
		}
	}
	return newest, ok
}

// groupSnapshots yields the images' snapshots that belong to a snapshot of the whole directory. A snapshot of the
// directory is thus yielded once for each image that it covers.
func groupSnapshots(st *store.Store) iter.Seq[store.SnapshotInfo] {
	return func(yield func(store.SnapshotInfo) bool) {
		for _, info := range st.Images() {
			image, ok := st.Image(info.ID)
			if !ok {
				continue
			}
			for _, s := range image.Snapshots() {
				if s.Group && !yield(s) {
					return
				}
			}
		}
	}
}

// collect prepares the backup of a snapshot of the whole directory. The last parameter describes that snapshot. collect
// adds to head each image that has the snapshot, and returns their contents in the same order. The other images are
// listed as omitted. The images get the names that they had then. A snapshot records no metadata and no features, so
// the backup gets the current ones. name identifies this copy among all copies.
func collect(head *repo.Backup, st *store.Store, repairs *repair.Repairer, name string, of store.SnapshotInfo) ([]repo.Content, error) {
	head.Snapshot = of.Name
	head.Position = of.Position
	head.Time = of.Created
	var contents []repo.Content
	for _, info := range st.Images() {
		image, ok := st.Image(info.ID)
		if !ok {
			continue
		}
		c := &content{reader: st.Reader(), repairs: repairs, copy: name, objectSize: info.ObjectSize, bases: map[string]*store.Snapshot{}}
		for _, s := range image.Bases() {
			c.bases[s.UUID()] = s
		}
		for _, s := range image.Snapshots() {
			if s.Position == of.Position {
				c.snapshot = c.bases[store.SnapshotUUID(s.ID, s.Position, s.Created)]
				c.view = store.View{Image: info.ID, Snapshot: s.ID}
			}
		}

		if c.snapshot == nil {
			head.Omitted = append(head.Omitted, info.Name)
			continue
		}
		if err := c.snapshot.CheckContent(); err != nil {
			return nil, err
		}
		names := c.snapshot.ImageNames()
		slices.Sort(names[1:])
		head.Images = append(head.Images, repo.Image{
			Names: names, Size: c.snapshot.Size(), ObjectSize: info.ObjectSize,
			Features: info.Features, Metadata: image.Metadata(), Snapshot: c.snapshot.UUID(), UUID: st.Identity().ImageUUID(info.ID),
		})
		contents = append(contents, c)
	}
	if len(contents) == 0 {
		return nil, snapshotRemoved(of.Name)
	}
	return contents, nil
}

// namesOf returns the names of an image, the oldest first.
func namesOf(info store.ImageInfo) []string {
	others := slices.DeleteFunc(slices.Clone(info.Names), func(name string) bool { return name == info.Name })
	return append([]string{info.Name}, others...)
}

func snapshotRemoved(name string) error {
	return fault.New(fault.NotFound, "snapshot %s was removed before it was read to its end", name)
}

// content implements [repo.Content].
type content struct {
	snapshot   *store.Snapshot
	view       store.View
	objectSize uint64
	bases      map[string]*store.Snapshot // by UUID, which stands for the same content in every copy and history
	copy       string                     // see [store.Reader.DigestChecksums]
	reader     *store.Reader
	repairs    *repair.Repairer
}

// NextData returns the first offset, at or after offset, at which the snapshot has data, or else the snapshot's size.
// It skips the objects that were never written without looking at them, so a huge, sparse image costs little.
func (c *content) NextData(offset uint64) (uint64, error) {
	size := c.snapshot.Size()
	for offset < size {
		index, ok, err := c.reader.NextObject(c.view, offset/c.objectSize)
		if err != nil || !ok {
			return size, c.explain(err)
		}
		offset = max(offset, index*c.objectSize)
		objectEnd := min(size, (index+1)*c.objectSize)
		extents, err := c.snapshot.Extents(offset, objectEnd-offset)
		if err != nil {
			return size, c.explain(err)
		}
		for _, e := range extents {
			if !e.Zero {
				return offset, nil
			}
			offset += e.Length
		}
	}
	return size, nil
}

func (c *content) Knows(snapshot string) bool { return c.bases[snapshot] != nil }

// Changed reports whether a range may differ from the snapshot with the given UUID. If it cannot tell, it reports true.
func (c *content) Changed(snapshot string, offset, length uint64) bool {
	if !c.Knows(snapshot) {
		return true
	}
	runs, err := c.snapshot.Changed(c.bases[snapshot], offset, length, 1)
	unchanged := store.ChangeRun{Length: length} // one run that covers the whole range
	return err != nil || runs[0] != unchanged
}

func (c *content) Checksums(ctx context.Context, snapshot string) string {
	view := store.View{Image: c.view.Image, Snapshot: c.bases[snapshot].ID()}
	digest, _ := c.reader.DigestChecksums(ctx, view, c.copy) // after an error, a read reports the cause
	return digest
}

func (c *content) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	return c.explain(c.repairs.Read(ctx, func() error {
		_, err := c.snapshot.ReadAt(p, int64(offset))
		return err
	}))
}

func (c *content) explain(err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return snapshotRemoved(c.snapshot.Name())
	}
	return err
}
