package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// Read calls write with the chunks of an image of a backup, concurrently and in any order. All other ranges are zeroes.
// write must not keep p. The caller tells the meter what to expect.
func (r *Repository) Read(ctx context.Context, id string, image Image, meter Meter, write func(ctx context.Context, p []byte, offset uint64) error) error {
	err := r.eachPart(ctx, []Image{image}, func(_ Image, entries []entry) error {
		return inParallel(ctx, entries, func(ctx context.Context, _ int, e entry) error {
			return r.readEntry(ctx, image, e, meter, func(chunkName) {}, func(p []byte) error { return write(ctx, p, e.offset) })
		})
	})
	return r.unlessRemoved(ctx, id, err)
}

func (r *Repository) readEntry(ctx context.Context, image Image, e entry, meter Meter, onDamage func(chunkName), use func([]byte) error) error {
	length := r.chunkLength(image.Size, e.offset)
	if err := meter.Admit(ctx, length); err != nil {
		return err
	}
	defer meter.Done(length)
	return r.withChunk(ctx, func(buffer []byte) error {
		content, err := r.getChunk(ctx, e.chunk, buffer, onDamage)
		if err != nil {
			return fmt.Errorf("at byte %d: %w", e.offset, err)
		}
		return use(content)
	})
}

// Verified is the result of a verification.
type Verified struct {
	Backups int
	// CheckedBytes is the content of the chunks that were read. A chunk counts once.
	CheckedBytes uint64
	// LostChunks are missing or damaged, and have no substitute.
	LostChunks int
	// Damaged has the first cause for each backup that cannot be restored whole, by ID.
	Damaged map[string]string
}

// verification is the state of [Repository.Verify].
type verification struct {
	*Repository
	meter Meter

	mu      sync.Mutex
	result  Verified
	damaged []chunkName // not recorded yet
	known   keys        // by name: the damage that is recorded

	// For one pass, by name: the chunks that were read, and those of them that are lost.
	seen, lost keys
}

// Verify reads the given backups, or else all complete ones. It records the damaged chunks, so that later backups store
// them again. Damage is part of the result, and no error.
func (r *Repository) Verify(ctx context.Context, ids []string, meter Meter) (Verified, error) {
	v := &verification{Repository: r, meter: meter, result: Verified{Damaged: map[string]string{}}, known: keys{}}
	backups, err := v.selectBackups(ctx, ids)
	if err != nil {
		return v.result, err
	}
	err = r.eachRecord(ctx, damagedFolder, func(_ string, chunks []chunkName, _ error) error {
		for _, chunk := range chunks {
			v.known[chunk.nameKey()] = struct{}{}
		}
		return nil
	})
	if err != nil {
		return v.result, err
	}
	passes, err := r.passesOverAll(ctx)
	if err != nil {
		return v.result, err
	}
	for _, p := range passes {
		v.seen, v.lost = keys{}, keys{}
		for _, b := range backups {
			if err := v.classify(ctx, b.ID, v.check(ctx, b, p)); err != nil {
				return v.result, err
			}
		}
		v.result.LostChunks += len(v.lost)
	}
	return v.result, nil
}

func (v *verification) selectBackups(ctx context.Context, ids []string) (backups []Backup, err error) {
	named := len(ids) > 0
	if !named {
		h, err := v.listHeads(ctx, "")
		if err != nil {
			return nil, err
		}
		ids = slices.DeleteFunc(h.ids(), func(id string) bool { return !h.committed[id] })
	}
	for _, id := range ids {
		var b Backup
		if named {
			b, err = v.Get(ctx, id)
		} else {
			b, err = v.getHead(ctx, backupsFolder+id, id)
		}
		if err == nil {
			backups = append(backups, b)
			v.meter.Expect(b.Bytes())
		} else if err = v.classify(ctx, id, err); err != nil {
			return nil, err
		}
	}
	v.result.Backups = len(ids)
	return backups, nil
}

// classify adds a lost object of a backup to the result, and returns any other error.
func (v *verification) classify(ctx context.Context, id string, err error) error {
	if !isLost(err) {
		return err
	}
	switch err = v.unlessRemoved(ctx, id, err); {
	case errors.Is(err, errNoBackup):
	case !isLost(err):
		return err
	case v.result.Damaged[id] == "":
		v.result.Damaged[id] = err.Error()
	}
	return nil
}

// check reads a backup's chunks in one pass, except those that were read for another backup. If some are lost, it
// returns the error of one.
func (v *verification) check(ctx context.Context, b Backup, p pass) error {
	var loss error
	err := v.eachPart(ctx, b.Images, func(image Image, entries []entry) error {
		var unread []entry
		for _, e := range entries {
			switch key := e.chunk.nameKey(); {
			case !p.covers(e.chunk.shard()):
			case v.seen.has(key):
				v.meter.Done(v.chunkLength(image.Size, e.offset))
			default:
				v.seen[key], unread = struct{}{}, append(unread, e)
			}
		}
		if err := inParallel(ctx, unread, func(ctx context.Context, _ int, e entry) error { return v.checkEntry(ctx, image, e) }); err != nil {
			return err
		}
		if i := slices.IndexFunc(entries, func(e entry) bool { return v.lost.has(e.chunk.nameKey()) }); i >= 0 && loss == nil {
			loss = fmt.Errorf("image %s at byte %d: %s is missing or %w", image.Names[0], entries[i].offset, entries[i].chunk, errDamaged)
		}
		return v.record(ctx)
	})
	if err != nil {
		return err
	}
	return loss
}

func (v *verification) checkEntry(ctx context.Context, image Image, e entry) error {
	var found []chunkName
	err := v.readEntry(ctx, image, e, v.meter, func(c chunkName) { found = append(found, c) }, func([]byte) error { return nil })
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, c := range found {
		if !v.known.has(c.nameKey()) {
			v.known[c.nameKey()], v.damaged = struct{}{}, append(v.damaged, c)
		}
	}
	v.result.CheckedBytes += v.chunkLength(image.Size, e.offset)
	if !isLost(err) {
		return err
	}
	v.lost[e.chunk.nameKey()] = struct{}{}
	return nil
}

// record stores the damage that has been found. Missing chunks need no record, because each backup looks for those.
func (v *verification) record(ctx context.Context) error {
	if len(v.damaged) == 0 {
		return nil
	}
	if _, err := v.putRecord(ctx, damagedFolder, v.damaged); err != nil {
		return fmt.Errorf("%s is damaged, and that cannot be recorded: %w", v.damaged[0], err)
	}
	v.damaged = nil
	return nil
}
