package repo

import (
	"context"
	"sync"
	"testing"

	"tidemark/internal/base/fault"
)

// smallDisk has some blocks, of which each object takes one unless it is empty.
type smallDisk struct {
	*memory
	putting sync.Mutex
	blocks  int
}

func (d *smallDisk) Put(ctx context.Context, name string, data []byte) error {
	d.putting.Lock()
	defer d.putting.Unlock()
	used := min(len(data), 1)
	for _, other := range d.under("") {
		first, _ := d.Get(ctx, other, 1)
		used += len(first)
	}
	if used > d.blocks {
		return fault.New(fault.NoSpace, "full")
	}
	return d.memory.Put(ctx, name, data)
}

func TestBackupGivesItsSpaceBackWhereverTheDiskEnds(t *testing.T) {
	for blocks := 1; ; blocks++ {
		n := newNode(t)
		n.storage = &smallDisk{memory: n.memory, blocks: blocks}
		if _, err := n.try(newSnapshot("abcd")); fault.CodeOf(err) != fault.NoSpace {
			n.must(err)
			return
		}
		n.prune()
		if left := n.under(chunksFolder); len(left) > 0 {
			t.Errorf("with %d blocks, %d chunks are left", blocks, len(left))
		}
	}
}
