package store

import (
	"bytes"
	"context"
	"slices"

	"tidemark/events"
)

// unpunchedBytes is roughly how much is freed between two checkpoints. Each checkpoint punches the freed blocks, so a
// crash right after one leaves at most this much unpunched.
const unpunchedBytes = 64 << 20

// sweep is the progress of freeing the first surplus layer. It restarts when the store is opened or the layer changes.
type sweep struct {
	layer *layer
	next  uint64 // object
	freed uint64 // bytes since the sweep's last checkpoint
}

// AbandonPull makes compaction free the data that [Compactor.Pull] has copied into a clone. An aborted job does this
// automatically.
func (c *Compactor) AbandonPull(image events.ImageID) {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	c.jobs.noteSurplus(surplus{Image: image})
}

// FreeSurplus takes one bounded step of freeing the data that cancelled and failed jobs have copied, and reports
// whether more can be done at once. It changes no content and no version. [Compactor.Compact] calls it first, and so
// resumes it once a first sync no longer pins the layers.
//
// Nothing records which blocks a job has copied and which a guest has written since. A block is freed if the layers
// below show the same bytes. That is correct regardless of its writer, in any copy and after any crash.
func (c *Compactor) GiveBack(ctx context.Context) (more bool, err error) {
	c.core.compacting.Lock()
	defer c.core.compacting.Unlock()
	if err := ctx.Err(); err != nil {
		return false, err
	}
	more, save, err := c.sweepStep()
	if err == nil && save {
		c.swept.freed = 0
		_, err = c.checkpointer.checkpoint()
	}
	return more && err == nil, err
}

// sweepStep frees some blocks. save is true if a checkpoint is due, which punches them. compacting is held.
func (c *Compactor) sweepStep() (more, save bool, err error) {
	if !c.hasSurplus() {
		return false, false, nil
	}
	// A running checkpoint would punch blocks that are freed now, although its metadata still list them.
	c.core.checkpointing.Lock()
	defer c.core.checkpointing.Unlock()
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if err := c.core.usable(); err != nil || c.held() || len(c.jobs.surplus) == 0 {
		return false, false, err
	}
	first := c.jobs.surplus[0]
	if l := c.layerOf(first); l != nil && l.parent != nil && !l.shared() {
		if c.swept.layer != l {
			c.swept = sweep{layer: l}
		}
		if done, err := c.sweepObjects(l); err != nil || !done {
			return true, c.swept.freed >= unpunchedBytes, err
		}
	}
	c.swept = sweep{}
	c.jobs.forgetSurplus(first)
	return true, true, nil
}

func (c *Compactor) hasSurplus() bool {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	return len(c.jobs.surplus) > 0
}

// layerOf returns the layer that a job has copied into; nil if that is gone.
func (c *Compactor) layerOf(s surplus) *layer {
	if top := c.catalogue.snapshots[s.Top]; top != nil {
		return top.layer
	}
	if img := c.catalogue.images[s.Image]; img != nil && s.Top == 0 {
		return img.root()
	}
	return nil
}

// sweepObjects sweeps a layer for one step, and reports whether it reached the end.
func (c *Compactor) sweepObjects(l *layer) (done bool, err error) {
	end := min(objectCount(l.overlap, l.objectSize), l.objects.count)
	buffer := make([]byte, 2*copiedBlocks*BlockSize)
	for read, objects := uint64(0), 0; c.swept.next < end && read < c.step.bytes && objects < c.step.objects; objects++ {
		bytes, err := c.sweepObject(l, c.swept.next, buffer)
		if err != nil && !lasting(err) { // unreadable blocks stay allocated
			return false, err
		}
		read, c.swept.next = read+bytes, l.after(c.swept.next)
	}
	return c.swept.next >= end, nil
}

// sweepObject frees the blocks of an object that the layers below show as well, and returns how many bytes it compared.
func (c *Compactor) sweepObject(l *layer, index uint64, buffer []byte) (read uint64, err error) {
	shown := l.shownBlocks(index)
	below := l.parent.visible(index, make([]uint64, len(l.objects.full.words)))
	if below.count == 0 {
		return 0, nil
	}
	// Punch all unallocated blocks: a step that failed, or that a crash undid, has left data there.
	c.layers.freed, c.core.altered = append(c.layers.freed, hole{l, index, 0, shown}), true
	o := l.objects.get(index)
	if o == nil || o.blocks == nil {
		return 0, nil
	}
	same, both := &bitmap{words: make([]uint64, len(below.words))}, o.blocks.except(o.blocks.except(below, nil), nil)
	err = both.runs(shown, func(first, end uint64) error {
		for ; first < end; first += copiedBlocks {
			n := min(end-first, copiedBlocks) * BlockSize
			if err := l.markSame(index, first, buffer[:n], buffer[n:2*n], same); err != nil {
				return err
			}
			read += n
		}
		return nil
	})
	if same.count == 0 {
		return read, err
	}
	// An interrupted merge may have written these bytes to the layer below without a sync.
	l.parent.unsynced = true
	l.pulled, l.plan = min(l.pulled, index), pullPlan{}
	c.swept.freed += uint64(same.count) * BlockSize
	defer c.catalogue.lockObject(l, index)()
	_ = same.runs(shown, func(from, to uint64) error { // the callback never fails
		l.free(o, from, to)
		return nil
	})
	l.touchWritten(o, index, 0)
	return read, err
}

// markSame reads allocated blocks of an object, starting at first, into own, and the parent's blocks into below. It
// sets the equal ones in same.
func (l *layer) markSame(index, first uint64, own, below []byte, same *bitmap) error {
	if err := l.readFile(index*l.objectSize+first*BlockSize, own); err != nil {
		return err
	}
	if err := l.parent.read(index, first*BlockSize, below); err != nil {
		return err
	}
	for block := range slices.Chunk(own, BlockSize) {
		if bytes.Equal(block, below[:BlockSize]) {
			same.set(first, first+1)
		}
		first, below = first+1, below[BlockSize:]
	}
	return nil
}
