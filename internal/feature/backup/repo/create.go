package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"tidemark/internal/base/fault"
)

// Content is a snapshot of an image. Only a repair changes it. ReadAt is called concurrently.
type Content interface {
	// NextData returns an offset, from the given one on, before which all reads as zeroes. At the end it returns the size
	// or more.
	NextData(offset uint64) (uint64, error)
	// Knows reports whether Changed can compare with the snapshot that has a UUID.
	Knows(snapshot string) bool
	// Changed reports whether a range may differ from that snapshot. If it cannot tell, it reports true.
	Changed(snapshot string, offset, length uint64) bool
	// Checksums returns a text that changes whenever a repair changes what a snapshot reads as: this one, or another that
	// it knows. It returns "" if it cannot tell.
	Checksums(ctx context.Context, snapshot string) string
	// ReadAt fills p.
	ReadAt(ctx context.Context, p []byte, offset uint64) error
}

// creation is a backup that is being made.
type creation struct {
	*Repository
	head     Backup
	contents []Content // by image
	meter    Meter
	avoid    keys        // by name: the chunks that are announced or damaged
	found    *inspection // takes the damaged chunks that it meets
	// listInDoubt says that the put of a pending head which names parts has failed, so the head may still arrive.
	listInDoubt bool

	uploads      singleflight.Group // by hash, so that equal chunks in flight are stored once
	objects      atomic.Uint64
	read, stored atomic.Uint64
}

// Create makes a backup, and returns its final description once the backup is committed. b is the initial description,
// whose ID must be a fresh result of [NewID]. contents has the content of each of b's images, in the same order.
func (r *Repository) Create(ctx context.Context, b Backup, contents []Content, meter Meter) (Backup, error) {
	b.Images = slices.Clone(b.Images)
	c := &creation{Repository: r, head: b, contents: contents, meter: meter}
	err := c.storeAll(ctx)
	if err == nil {
		err = c.commit(ctx)
		if fault.CodeOf(err) == fault.NoSpace {
			_ = c.Remove(ctx, b.ID) // a backup that has filled the storage must go, as explained below
		}
		return c.head, err
	}

	// A failed backup normally stays in the repository, so that no prune deletes the chunks that it has uploaded. It is
	// removed in three cases. If it has filled the storage, no backup would succeed again. If it belongs to a schedule
	// and has stored no chunks, the schedule's retries would pile up such empty backups. And if it has strayed into
	// another repository, its heads would stop the prunes there.
	ofSchedule := b.Scheduled.Name != "" || b.IsBase()
	if fault.CodeOf(err) == fault.NoSpace || (ofSchedule && c.stored.Load() == 0) || errors.Is(err, ErrReplaced) {
		_ = c.withdraw(ctx) // err says what is wrong, and a later success removes what is left
	}
	return b, err
}

// withdraw removes a failed backup that has not tried to commit. It deletes the backup's heads (its descriptions) and
// its lists of chunks, and leaves the chunks to a prune. Unlike [Repository.Remove], it normally stores no marker, so
// it works on full storage.
func (c *creation) withdraw(ctx context.Context) error {
	if c.listInDoubt { // a failed put of a head may still arrive, and a head with missing lists would stop all prunes
		return c.Remove(ctx, c.head.ID)
	}
	// The heads go first, because a prune fails if it finds a head whose list is missing.
	for _, prefix := range []string{pendingFolder + c.head.ID + ".", listsFolder + runOf(c.head.ID) + "-"} {
		own, err := names(ctx, c.storage, prefix)
		if err != nil {
			return err
		}
		if err := c.deleteAll(ctx, own); err != nil {
			return err
		}
	}
	return nil
}

// storeAll uploads everything of a backup except the final object that commits it: the chunks of each image, the lists
// of those chunks, and a pending description that protects them from prunes.
func (c *creation) storeAll(ctx context.Context) error {
	c.found = &inspection{Repository: c.Repository, known: keys{}}
	earlier, err := c.List(ctx, c.head.Directory)
	if err != nil {
		return err
	}
	c.head.Sequence = 1
	for _, l := range earlier {
		c.head.Sequence = max(c.head.Sequence, l.Sequence+1)
	}
	if err := c.storePending(ctx, 0); err != nil {
		return err
	}
	// From here on, that head marks the repository in which the backup belongs.
	if err := c.checkSameKey(ctx); err != nil {
		return err
	}
	if err := c.readAvoided(ctx); err != nil {
		return err
	}

	bases := make([]Image, len(c.contents))
	for i, content := range c.contents {
		// The checksums are taken first, so that no repair is missed. A later repair either rules out the base that is chosen
		// below, or rules out this backup as the base of the next one.
		image := &c.head.Images[i]
		image.Checksums = content.Checksums(ctx, image.Snapshot)
		if !c.head.Full {
			bases[i] = baseOf(ctx, content, earlier)
		}
		if err := c.expect(i, bases[i]); err != nil {
			return err
		}
	}

	for i, base := range bases {
		if err := c.storeImage(ctx, i, base); err != nil {
			return fmt.Errorf("image %s: %w", c.head.Images[i].Names[0], err)
		}
	}
	return c.settle(ctx)
}

// baseOf returns the image of an earlier backup whose chunks a new backup may reuse for unchanged ranges. It takes the
// newest complete backup whose snapshot can still be compared with the new data (see content.Knows). If there is no
// such backup, the result is empty, and everything is read. The result is also empty if that snapshot's checksums are
// unknown or have changed. The earlier backup may then have read wrong bytes, or have been made from another copy that
// differs.
func baseOf(ctx context.Context, content Content, earlier []Listed) Image {
	for _, l := range slices.Backward(earlier) {
		for _, image := range l.Images {
			if l.State != Complete || !content.Knows(image.Snapshot) {
				continue
			}
			if image.Checksums == "" || image.Checksums != content.Checksums(ctx, image.Snapshot) {
				return Image{}
			}
			return image
		}
	}
	return Image{}
}

// eachChunk calls each with the offset of every chunk of image number i that may have data. changed says whether the
// chunk may differ from base, which is the same image in an earlier backup, or empty.
func (c *creation) eachChunk(i int, base Image, each func(offset uint64, changed bool) error) error {
	content := c.contents[i]
	size := c.head.Images[i].Size
	for offset := uint64(0); offset < size; offset += c.ChunkBytes() {
		next, err := content.NextData(offset)
		if err != nil || next >= size {
			return err
		}
		offset = next - next%c.ChunkBytes()
		length := c.chunkLength(size, offset)
		changed := length != c.chunkLength(base.Size, offset) || content.Changed(base.Snapshot, offset, length)
		if err := each(offset, changed); err != nil {
			return err
		}
	}
	return nil
}

// expect tells the meter how much of an image will be read.
func (c *creation) expect(i int, base Image) error {
	return c.eachChunk(i, base, func(offset uint64, changed bool) error {
		if changed {
			c.meter.Expect(c.chunkLength(c.head.Images[i].Size, offset))
		}
		return nil
	})
}

// storeImage uploads the changed chunks of image number i, and the list of all its chunks. The list is stored in parts
// of bounded size. Unchanged chunks are taken from the list of base, which is the same image in an earlier backup, or
// empty.
func (c *creation) storeImage(ctx context.Context, i int, base Image) error {
	image := &c.head.Images[i]
	image.Lists = []string{}
	image.Bytes = 0
	baseList := cursor{repository: c.Repository, parts: base.Lists}
	var entries []entry
	flush := func() error {
		name, bytes, err := c.storePart(ctx, i, entries)
		if name != "" {
			image.Lists = append(image.Lists, name)
			image.Bytes += bytes
		}
		entries = entries[:0]
		return err
	}

	err := c.eachChunk(i, base, func(offset uint64, changed bool) (err error) {
		e := entry{offset: offset} // storePart reads the entries that have no chunk
		if !changed {
			e.chunk, err = baseList.seek(ctx, offset)
			switch {
			case IsLost(err): // the list of base is damaged or gone, so the chunk is read from the image after all
				c.meter.Expect(c.chunkLength(image.Size, offset))
			case err != nil:
				return err
			case e.chunk == "": // the range is still all zeroes
				return nil
			}
		}
		entries = append(entries, e)
		if len(entries) < c.limits.partChunks {
			return nil
		}
		return flush()
	})
	if err != nil {
		return err
	}
	return flush()
}

// storePart stores one part of the list of chunks of image number i. For each entry that names no chunk yet, it first
// reads the data from the image and stores the chunk. Chunks that are all zeroes are left out. It returns the name of
// the part's object, or "" if no entry is left, and the total length of the listed chunks.
func (c *creation) storePart(ctx context.Context, i int, entries []entry) (name string, bytes uint64, err error) {
	var unread []*entry
	for j := range entries {
		if entries[j].chunk == "" {
			unread = append(unread, &entries[j])
		}
	}
	err = inParallel(ctx, unread, func(ctx context.Context, _ int, e *entry) (err error) {
		e.chunk, err = c.storeChunk(ctx, i, e.offset)
		return err
	})
	if len(c.found.fresh) > 0 { // the search for reusable chunks has found damaged ones
		c.found.record(ctx)
	}

	entries = slices.DeleteFunc(entries, func(e entry) bool { return e.chunk == "" })
	if err != nil || len(entries) == 0 {
		return "", 0, err
	}
	for _, e := range entries {
		bytes += c.chunkLength(c.head.Images[i].Size, e.offset)
	}
	name = listsFolder + c.newSuffix()
	// A part begins with its own name, so that getPart can detect an object that was swapped for another part.
	_, err = c.put(ctx, name, append([]byte(name+"\n"), encodePart(entries)...))
	return name, bytes, err
}

// newSuffix returns RUN-N, the end of the name of the backup's next object.
func (c *creation) newSuffix() string {
	return fmt.Sprintf("%s-%d", runOf(c.head.ID), c.objects.Add(1))
}

// storeChunk reads the chunk at an offset of image number i, and uploads it unless the repository has the same content.
// It returns the name of the object with that content, or "" if the chunk is all zeroes.
func (c *creation) storeChunk(ctx context.Context, i int, offset uint64) (name chunkName, err error) {
	length := c.chunkLength(c.head.Images[i].Size, offset)
	if err := c.meter.Admit(ctx, length); err != nil {
		return "", err
	}
	err = c.withChunk(ctx, func(buffer []byte) error {
		content := buffer[:length]
		if err := c.contents[i].ReadAt(ctx, content, offset); err != nil {
			return err
		}
		if isZero(content) {
			return nil
		}
		hash := c.hash(content)
		found, err, _ := c.uploads.Do(hash, func() (any, error) { return c.findOrUpload(ctx, hash, content) })
		name, _ = found.(chunkName)
		return err
	})
	if err == nil {
		c.read.Add(length)
		c.meter.Done(length)
	}
	return name, err
}

func (c *creation) findOrUpload(ctx context.Context, hash string, content []byte) (chunkName, error) {
	if name, err := c.findReusable(ctx, hash, content); err != nil || name != "" {
		return name, err
	}
	name := hashPrefix(hash) + "-" + c.newSuffix()
	size, err := c.put(ctx, name, content)
	if err != nil {
		return "", err
	}
	c.stored.Add(uint64(size))
	return chunkName(name), nil
}

// isZero reports whether all bytes are zero.
func isZero(p []byte) bool {
	// If the first byte is zero and each byte equals the one before it, all are zero.
	return len(p) == 0 || (p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1]))
}

// cursor reads a list in the order of its offsets.
type cursor struct {
	repository *Repository
	parts      []string
	entries    []entry
	err        error
}

// seek returns the name of the image's chunk at an offset, or "" if the list has no chunk there. It loads the list's
// parts as needed, so the offsets of successive calls must ascend. After an error, all later calls return that error.
func (c *cursor) seek(ctx context.Context, offset uint64) (chunkName, error) {
	for c.err == nil {
		switch {
		case len(c.entries) == 0 && len(c.parts) > 0:
			c.entries, c.err = c.repository.getPart(ctx, c.parts[0])
			c.parts = c.parts[1:]
		case len(c.entries) == 0 || c.entries[0].offset > offset:
			return "", nil
		case c.entries[0].offset == offset:
			return c.entries[0].chunk, nil
		default:
			c.entries = c.entries[1:]
		}
	}
	return "", c.err
}
