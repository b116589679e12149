package verify

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// comparison compares one object of one view.
type comparison struct {
	*verification
	view  *view
	index uint64
	read  uint64 // bytes that it has read here
}

// run compares the object, and reports a mismatch. sample is the source's digest, or nil if the source did not list
// the object.
func (c *comparison) run(ctx context.Context, sample *store.ObjectDigest) error {
	m, err := c.align(ctx, sample, false)
	if err != nil || m.equal() {
		return err
	}
	return c.reportMismatch(ctx, m)
}

// isRemoved reports whether err means that its image or snapshot no longer exists.
func isRemoved(err error) bool {
	return errors.Is(err, store.ErrNotFound) || fault.CodeOf(err) == fault.NotFound
}

// align returns the digests of the object at the replica and at the source, both taken at the same version of the
// object. Both sides continue to change, so it queries the source again until it has such a pair. If the replica turns
// out never to have had the source's version, m.aligned is false. sample is a digest from the source to try first, or
// nil. reread makes both sides read the object again instead of using remembered digests.
func (c *comparison) align(ctx context.Context, sample *store.ObjectDigest, reread bool) (m digestPair, err error) {
	if reread {
		c.digester.Forget(c.index)
	}
	for try := 0; ; try++ {
		release := func() {}
		if sample == nil {
			release, err = c.queryAhead(ctx, try, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
				m.source, err = c.sourceDigest(ctx, src, reread && try == 0)
				return m.source.AtLeast, err
			})
			if err != nil {
				return m, err
			}
		} else {
			m.source = *sample
		}
		done, err := c.alignAt(ctx, &m, release)
		if err != nil || done {
			return m, err
		}
		sample = nil // this copy was already past the sample
	}
}

// sourceDigest requests the digests of the object's blocks.
func (c *comparison) sourceDigest(ctx context.Context, src *follow.Source, reread bool) (store.ObjectDigest, error) {
	request := api.VerifyDigestRequest{VerifyObjectRequest: c.request(), Run: c.name, Reread: reread}
	d, err := source.VerifyObject.Call(ctx, overBulk(src), request)
	if err == nil {
		err = c.checkBlocks(&d)
	}
	return d, err
}

// checkBlocks rejects a digest of the source's that does not describe each block of the object.
func (c *comparison) checkBlocks(d *store.ObjectDigest) error {
	if blocks := c.view.objectSize / store.BlockSize; uint64(len(d.Blocks)) != blocks {
		return fault.New(fault.Corrupt, "the source describes %d blocks of object %d, which has %d here", len(d.Blocks), c.index, blocks)
	}
	return nil
}

// alignAt takes the replica's digest of the object at the version that m.source has, waiting for the replay to get
// there if needed. It sets m.local, and sets m.aligned unless the replica never had that version. done is false if the
// replica may have passed the version already, so that the source must be asked again. The caller may have paused the
// replay; alignAt calls release to resume it.
func (c *comparison) alignAt(ctx context.Context, m *digestPair, release func()) (done bool, err error) {
	defer release()
	m.local, err = c.localDigest()
	if err != nil {
		return false, err
	}
	if c.view.Snapshot != 0 || m.local.Version == m.source.Version {
		m.aligned = true // a snapshot never changes
		return true, nil
	}

	// The digester takes the digest at the moment when the replay gives the object the source's version.
	watch, err := c.digester.DigestAt(c.view.Image, c.index, m.source.Version)
	if err != nil {
		return false, err
	}
	defer watch.Stop()
	release()
	m.aligned, err = c.await(ctx, watch.Done(), m.source.AtMost)
	if err != nil {
		return false, err
	}
	if m.aligned {
		m.local = watch.Object
		c.read += m.local.Read
		return true, watch.Err()
	}
	// The watch has not seen that version. This proves that the replica never had it only if the watch began early enough:
	// at or before AtLeast, the position up to which the source's digest includes all entries.
	return watch.Since <= m.source.AtLeast, nil
}

func (c *comparison) localDigest() (store.ObjectDigest, error) {
	d, err := c.digester.Digest(c.view.View, c.index)
	c.read += d.Read
	return d, err
}

func (c *comparison) request() api.VerifyObjectRequest {
	return api.VerifyObjectRequest{Site: c.site(), Image: c.view.Image, Snapshot: c.view.Snapshot, Index: c.index}
}

// mismatch returns a mismatch of the whole object.
func (c *comparison) mismatch(side api.DamagedSide, detail prose.Text) api.Mismatch {
	m := c.view.mismatch(side, detail)
	m.Object = c.index
	m.Offset = c.index * c.view.objectSize
	m.Length = c.view.objectSize
	return m
}

// reportMismatch handles an object whose digests, first, differ between the replica and its source. It compares the
// object again block by block, and reports the blocks that still differ. If a repair was requested, it repairs them.
func (c *comparison) reportMismatch(ctx context.Context, first digestPair) error {
	m, err := c.align(ctx, nil, false)
	if err != nil {
		return err
	}
	if !m.aligned {
		c.addMismatch(c.mismatch(api.DamagedUnknown,
			prose.Sprintf("it has version %v here, and never had the source's version %v; %s", m.local.Version, m.source.Version, needsResync())))
		return nil
	}
	blocks := m.differing()
	if len(blocks) == 0 {
		// The difference has gone. With a new version, a write has removed it. With the same version, a repair has,
		// perhaps through another image or snapshot that shows the same blocks.
		if m.source.Version != first.source.Version {
			c.dir.Log.Warn("an object differed from the source's until it was written again", "image", c.view.image, "object", c.index)
		}
		return nil
	}

	out := c.mismatch(m.damaged(), "")
	out.Offset += blocks[0] * store.BlockSize
	out.Length = (blocks[len(blocks)-1] - blocks[0] + 1) * store.BlockSize
	out.Blocks = uint64(len(blocks))
	out.Bytes = uint64(len(blocks)) * store.BlockSize
	if m.local.Bad.Count()+m.source.Bad.Count() > 0 {
		out.Detail = "it fails its checksum, or cannot be read"
	}
	if c.repair {
		if out.Detail, err = c.repairObject(ctx, m); err != nil {
			return err
		}
		out.Repaired = out.Detail == ""
	}
	c.addMismatch(out)
	return nil
}
