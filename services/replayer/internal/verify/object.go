package verify

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/follow"
)

// Concurrency is how many objects are compared at a time. For an object that is changing, most of the time is spent
// waiting for this copy to reach the source's version.
const Concurrency = 8

// comparison compares one image or one snapshot.
type comparison struct {
	*verification
	view     store.View
	image    store.ImageRecord
	snapshot string // its name
}

// run compares all objects that either side has. It returns nil early if the image or snapshot was removed meanwhile:
// the journal removes it on both sides, so it cannot differ.
func (c *comparison) run(ctx context.Context) error {
	for from := uint64(0); ; {
		page, err := c.listDigests(ctx, c.view, from)
		if err == nil {
			samples := make(map[uint64]store.ObjectDigest, len(page.Objects))
			for _, o := range page.Objects {
				samples[o.Index] = o.ObjectDigest
			}
			err = c.comparePage(ctx, from, page.Next, samples)
		}
		switch {
		case isRemoved(err):
			return nil
		case fault.CodeOf(err) == fault.ReadOnly: // the source has quarantined the image
			c.reportSkipped(err.Error())
			return nil
		case err != nil:
			return fmt.Errorf("image %q: %w", c.image.Name, err)
		case page.Next == 0:
			return nil
		}
		from = page.Next
	}
}

// reportSkipped records a mismatch for an image or snapshot that cannot be compared at all.
func (c *comparison) reportSkipped(why string) {
	c.addMismatch(api.Mismatch{Image: c.image.Name, Snapshot: c.snapshot, Detail: why})
}

// isRemoved reports whether err means that its image or snapshot no longer exists.
func isRemoved(err error) bool {
	return errors.Is(err, store.ErrNotFound) || fault.CodeOf(err) == fault.NotFound
}

// comparePage compares the objects with indexes in [from, to). A zero to means up to the end.
func (c *comparison) comparePage(ctx context.Context, from, to uint64, remote map[uint64]store.ObjectDigest) error {
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(Concurrency)
	for index, sample := range remote {
		group.Go(func() error { return c.compareObject(inner, index, &sample) })
	}
	for {
		index, ok, err := c.own.Store.Reader().NextObject(c.view, from)
		if err != nil || !ok || to != 0 && index >= to {
			return errors.Join(err, group.Wait())
		}
		if _, listed := remote[index]; !listed {
			group.Go(func() error { return c.compareObject(inner, index, nil) })
		}
		from = index + 1
	}
}

// compareObject compares one object. sample is the source's digest, or nil if the source did not list the object.
func (c *comparison) compareObject(ctx context.Context, index uint64, sample *store.ObjectDigest) error {
	bytes := bytesInObject(c.image.ObjectSize, c.size(), index)
	if err := c.throttle(ctx, bytes); err != nil {
		return err
	}
	m, err := c.align(ctx, index, sample)
	if err != nil {
		return err
	}
	c.countCompared(bytes)
	if m.equal() {
		return nil
	}
	return c.reportMismatch(ctx, index)
}

// bytesInObject returns how many bytes of an image lie in one of its objects.
func bytesInObject(objectSize, imageSize, index uint64) uint64 {
	return min(objectSize, imageSize-min(imageSize, index*objectSize))
}

// size returns the image's current size, or its size in the outline if it was removed.
func (c *comparison) size() uint64 {
	if img, ok := c.own.Store.Image(c.view.Image); ok {
		return img.Size()
	}
	return c.image.Size
}

// digestPair holds both sides' digests of an object at the same version.
type digestPair struct {
	local, source store.ObjectDigest
	aligned       bool // false if this copy passed the source's version without ever having it
}

func (m digestPair) equal() bool { return m.aligned && m.local.Content == m.source.Content }

// align returns both sides' digests of an object at the same version, and repeats the query until it gets such a pair
// or finds that this copy never had the source's version. sample is a digest from the source to try first, or nil.
func (c *comparison) align(ctx context.Context, index uint64, sample *store.ObjectDigest) (m digestPair, err error) {
	for try := 0; ; try++ {
		release := func() {}
		if sample == nil {
			release, err = c.queryAhead(ctx, try, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
				m.source, err = callVerify[store.ObjectDigest](ctx, src, api.VerifyObject, c.request(index))
				return m.source.AtLeast, err
			})
			if err != nil {
				return m, err
			}
		} else {
			m.source = *sample
		}
		done, err := c.alignAt(ctx, index, &m, release)
		if err != nil || done {
			return m, err
		}
		sample = nil // this copy was already past the sample
	}
}

// alignAt waits until this copy has the object at the source's version, and fills in m. done is false if the copy was
// already past that version. It calls release to resume the local replay.
func (c *comparison) alignAt(ctx context.Context, index uint64, m *digestPair, release func()) (done bool, err error) {
	defer release()
	m.local, err = c.own.Store.Reader().Digest(c.view, index)
	if err != nil {
		return false, err
	}
	if c.view.Snapshot != 0 || m.local.Version == m.source.Version {
		m.aligned = true // a snapshot never changes
		return true, nil
	}
	w, err := c.own.Store.Waiters().DigestAt(c.view.Image, index, m.source.Version)
	if err != nil {
		return false, err
	}
	defer w.Stop()
	release()
	m.aligned, err = c.await(ctx, w.Done(), m.source.AtMost)
	if err != nil {
		return false, err
	}
	if m.aligned {
		m.local = w.Object
		return true, w.Err()
	}
	return w.Since <= m.source.AtLeast, nil
}

func (c *comparison) request(index uint64) api.VerifyObjectRequest {
	return api.VerifyObjectRequest{Site: c.site(), Image: c.view.Image, Snapshot: c.view.Snapshot, Index: index}
}

// throttle waits as long as the directory's rate limit requires, which may change meanwhile, and while the directory is
// paused. Callers wait one after another, because they share the limit.
func (c *comparison) throttle(ctx context.Context, bytes uint64) error {
	c.pacing.Lock()
	defer c.pacing.Unlock()
	for left := float64(bytes); left > 0; {
		changed := c.dir.Config.Changed()
		settings := c.dir.Settings()
		if settings.Paused {
			if err := async.AwaitClosed(ctx, changed); err != nil {
				return err
			}
			continue
		}
		rate := float64(settings.SyncRate)
		if rate == 0 {
			return ctx.Err()
		}
		started := time.Now()
		timer := time.NewTimer(time.Duration(left / rate * float64(time.Second)))
		select {
		case <-timer.C:
			return nil
		case <-changed:
			timer.Stop()
			left -= rate * time.Since(started).Seconds()
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		}
	}
	return nil
}

// repairTries limits the repairs of one object. Data that is written to it meanwhile may be damaged too.
const repairTries = 3

// differing returns the blocks that differ, in order.
func (m digestPair) differing() []uint64 {
	var blocks []uint64
	for i := range max(len(m.local.Blocks), len(m.source.Blocks)) {
		if i >= len(m.local.Blocks) || i >= len(m.source.Blocks) || m.local.Blocks[i] != m.source.Blocks[i] {
			blocks = append(blocks, uint64(i))
		}
	}
	return blocks
}

// reportMismatch reports the blocks in which an object differs, and repairs them if that was requested.
func (c *comparison) reportMismatch(ctx context.Context, index uint64) error {
	m, err := c.align(ctx, index, nil)
	if err != nil {
		return err
	}
	base := index * c.image.ObjectSize
	out := api.Mismatch{Image: c.image.Name, Snapshot: c.snapshot, Object: index, Offset: base, Length: c.image.ObjectSize}
	blocks := m.differing()
	switch {
	case !m.aligned:
		out.Detail = fmt.Sprintf("it has version %v here, and never had the source's version %v; %s", m.local.Version, m.source.Version, needsResync)
		c.addMismatch(out)
		return nil
	case len(blocks) == 0:
		c.dir.Log.Warn("an object differed from the source's until it was written again", "image", c.image.Name, "object", index)
		return nil
	}
	out.Offset = base + blocks[0]*store.BlockSize
	out.Length = (blocks[len(blocks)-1] - blocks[0] + 1) * store.BlockSize
	out.Blocks, out.Bytes = uint64(len(blocks)), uint64(len(blocks))*store.BlockSize
	if m.local.Failure != nil {
		out.Detail = m.local.Failure.Error()
	}
	if c.repair {
		if out.Detail, err = c.repairObject(ctx, index, m); err != nil {
			return err
		}
		out.Repaired = out.Detail == ""
	}
	c.addMismatch(out)
	return nil
}

// repairObject repairs an object and compares it again. It returns why the object still differs, or "" if it does not.
func (c *comparison) repairObject(ctx context.Context, index uint64, m digestPair) (why string, err error) {
	for range repairTries {
		err := c.overwrite(ctx, index, m)
		if errors.Is(err, store.ErrNotRepairable) {
			return fmt.Sprintf("%v; %s", err, needsResync), nil
		}
		if err != nil {
			return "", err
		}
		m, err = c.align(ctx, index, nil)
		if err != nil {
			return "", err
		}
		if m.aligned && len(m.differing()) == 0 {
			return "", nil
		}
	}
	return "it differs again after each repair", nil
}

// overwrite fetches the source's content of the differing blocks, and writes it once this copy has the object at the
// same version.
func (c *comparison) overwrite(ctx context.Context, index uint64, m digestPair) error {
	if len(m.local.Blocks) != len(m.source.Blocks) {
		return fault.New(fault.Corrupt, "the source describes %d blocks of object %d, which has %d here", len(m.source.Blocks), index, len(m.local.Blocks))
	}
	blocks := make([]uint64, (len(m.local.Blocks)+63)/64)
	for _, b := range m.differing() {
		blocks[b/64] |= 1 << (b % 64)
	}
	for try := 0; ; try++ {
		var content store.ObjectCopy
		release, err := c.queryAhead(ctx, try, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
			content, err = src.FetchBlocks(ctx, api.VerifyContentRequest{VerifyObjectRequest: c.request(index), Blocks: blocks})
			return content.AtLeast, err
		})
		if err != nil {
			return err
		}
		done, err := c.overwriteAt(ctx, index, content, release)
		if err != nil || done {
			return err
		}
	}
}

// overwriteAt waits until this copy has the object in the content's version, and repairs it. done is false if the copy
// was already past that.
func (c *comparison) overwriteAt(ctx context.Context, index uint64, content store.ObjectCopy, release func()) (done bool, err error) {
	defer release()
	if c.view.Snapshot != 0 {
		return true, c.own.Store.RepairSnapshot(c.view, index, content)
	}
	w, err := c.own.Store.Waiters().RepairAt(c.view.Image, index, content)
	if err != nil {
		return false, err
	}
	defer w.Stop()
	release()
	done, err = c.await(ctx, w.Done(), content.AtMost)
	switch {
	case err != nil:
		return false, err
	case done:
		return true, w.Err()
	case w.Since <= content.AtLeast:
		return true, fmt.Errorf("this copy never had version %v: %w", content.Version, store.ErrNotRepairable)
	}
	return false, nil
}
