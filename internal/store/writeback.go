package store

import (
	"cmp"
	"fmt"
	"slices"
)

// A checkpoint's sync would put all that is dirty into the disk's queue at once, and hold up
// whoever else syncs meanwhile: the log, and with it each flush and operation. So a
// checkpoint first has the layers written back, a bounded amount at a time, until little is
// left for the sync.
const (
	// pieceLoad is how much is written back by one call, and writebackLoad how much is under way when
	// the next piece is begun: enough to keep a disk busy, whichever objects and files it lies in.
	pieceLoad     = 2 << 20
	writebackLoad = 2 << 20
	// writebackPasses bounds how often a checkpoint goes through what was written meanwhile.
	writebackPasses = 3
)

// writeLoad returns what a write of some bytes gives the disk to do, as bytes of a long write.
func writeLoad(bytes uint64) uint64 { return bytes + BlockSize }

// sparsePart of an object, as a load, is so little that its blocks will hardly find neighbours.
const sparsePart = 64

// ripe reports whether an object with a load loses nothing by being written back before the checkpoint: it
// was written all over, or hardly at all. In between, blocks that wait are joined by neighbours, and written
// early they would give the disk twice as many writes, which costs more than the overlap gains.
func ripe(load, objectSize uint64) bool { return load >= objectSize || load <= objectSize/sparsePart }

// writeBackMost writes back what was changed, and what is changed meanwhile until that is no more than
// would be under way anyhow. checkpointing is held.
func (cp *checkpointer) writeBackMost() error {
	for range writebackPasses {
		pieces := cp.unwritten(func(_, _ uint64) bool { return true })
		if err := cp.writeBack(pieces); err != nil || loadOf(pieces) <= pieceLoad+writebackLoad {
			return err
		}
	}
	return nil
}

// dirtyRange is bytes [from, to) of a layer's file, some of which may have to be written back.
type dirtyRange struct {
	layer    *layer
	from, to uint64
	load     uint64
}

func loadOf(ranges []dirtyRange) (load uint64) {
	for _, r := range ranges {
		load += r.load
	}
	return load
}

// unwritten takes what was changed since it was last written back, of the objects that are wanted, in pieces.
func (cp *checkpointer) unwritten(wanted func(load, objectSize uint64) bool) []dirtyRange {
	var objects []dirtyRange
	cp.core.applying.Lock()
	for _, l := range cp.layers.byID {
		if !l.unsynced {
			continue
		}
		for _, index := range l.changed {
			o := l.objects.get(index)
			if o == nil || o.unwritten == 0 {
				continue
			}
			r := dirtyRange{layer: l, from: index * l.objectSize, to: (index + 1) * l.objectSize}
			if wanted(uint64(o.unwritten), l.objectSize) {
				r.load, o.unwritten = uint64(o.unwritten), 0
			}
			objects = append(objects, r)
		}
	}
	cp.core.applying.Unlock()
	return inPieces(objects)
}

// inPieces arranges objects as they lie in their files, joins those that have little to write, with what
// lies between them, and divides those that have much. One without a load is to wait: no piece reaches over it.
func inPieces(objects []dirtyRange) (pieces []dirtyRange) {
	slices.SortFunc(objects, func(a, b dirtyRange) int {
		return cmp.Or(cmp.Compare(a.layer.number, b.layer.number), cmp.Compare(a.from, b.from))
	})
	for i, o := range objects {
		if o.load == 0 {
			continue
		}
		if last := len(pieces) - 1; last >= 0 && objects[i-1].load > 0 && pieces[last].layer == o.layer && pieces[last].load+o.load <= pieceLoad {
			pieces[last].to, pieces[last].load = o.to, pieces[last].load+o.load
			continue
		}
		parts := uint64(1)
		for o.load > parts*pieceLoad {
			parts *= 2
		}
		for at, size := o.from, (o.to-o.from)/parts; at < o.to; at += size {
			pieces = append(pieces, dirtyRange{o.layer, at, at + size, o.load / parts})
		}
	}
	return pieces
}

// writeBack writes pieces back, the next ones while the oldest is waited for. checkpointing is held.
func (cp *checkpointer) writeBack(pieces []dirtyRange) error {
	if err := cp.core.usable(); err != nil {
		return err
	}
	begun, underWay := 0, uint64(0)
	for _, oldest := range pieces {
		for ; begun < len(pieces) && underWay <= writebackLoad; begun++ {
			p := pieces[begun]
			p.layer.file.StartWriteback(int64(p.from), int64(p.to-p.from))
			underWay += p.load
		}
		if err := oldest.layer.file.AwaitWriteback(int64(oldest.from), int64(oldest.to-oldest.from)); err != nil {
			err = cp.failed.noteUnsaved(oldest.layer.number, cp.progress.appliedNow().Position, err)
			return cp.core.fail(fmt.Errorf("write back layer %d: %w", oldest.layer.id, err))
		}
		underWay -= oldest.load
	}
	return nil
}
