package verify

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// repairTries limits the repairs of one object. Data that is written to it meanwhile may be damaged too.
const repairTries = 3

// differing returns the blocks that differ, in order.
func (m digestPair) differing() []uint64 {
	var blocks []uint64
	for i := range max(len(m.mine.Blocks), len(m.theirs.Blocks)) {
		if i >= len(m.mine.Blocks) || i >= len(m.theirs.Blocks) || m.mine.Blocks[i] != m.theirs.Blocks[i] {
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
		out.Detail = fmt.Sprintf("it has version %v here, and never had the source's version %v; %s", m.mine.Version, m.theirs.Version, needsResync)
		c.add(out)
		return nil
	case len(blocks) == 0:
		c.dir.Log.Warn("an object differed from the source's until it was written again", "image", c.image.Name, "object", index)
		return nil
	}
	out.Offset = base + blocks[0]*store.BlockSize
	out.Length = (blocks[len(blocks)-1] - blocks[0] + 1) * store.BlockSize
	out.Blocks, out.Bytes = uint64(len(blocks)), uint64(len(blocks))*store.BlockSize
	if m.mine.Failure != nil {
		out.Detail = m.mine.Failure.Error()
	}
	if c.repair {
		if out.Detail, err = c.repairObject(ctx, index, m); err != nil {
			return err
		}
		out.Repaired = out.Detail == ""
	}
	c.add(out)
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

// overwrite writes the source's content into the differing blocks, when this copy has the object in that content's
// version.
func (c *comparison) overwrite(ctx context.Context, index uint64, m digestPair) error {
	if len(m.mine.Blocks) != len(m.theirs.Blocks) {
		return fault.New(fault.Corrupt, "the source describes %d blocks of object %d, which has %d here", len(m.theirs.Blocks), index, len(m.mine.Blocks))
	}
	blocks := make([]uint64, (len(m.mine.Blocks)+63)/64)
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
		return true, c.own.Replica.RepairSnapshot(c.view, index, content)
	}
	w, err := c.own.Replica.Witnesses().RepairAt(c.view.Image, index, content)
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
		return true, fmt.Errorf("version %v never came: %w", content.Version, store.ErrNotRepairable)
	}
	return false, nil
}
