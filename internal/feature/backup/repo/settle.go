package repo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"tidemark/internal/base/fault"
)

// roundsMax bounds how often a backup replaces chunks. Each round needs another prune that takes its chunks, or storage
// that loses them.
const roundsMax = 16

func (c *creation) storePending(ctx context.Context, round int) error {
	c.head.ReadBytes = c.read.Load()
	c.head.StoredBytes = c.stored.Load()
	return c.putHead(ctx, fmt.Sprintf("%s%s.%d", pendingFolder, c.head.ID, round), c.head)
}

// readAvoided sets c.avoid to the chunks that the backup must not use: those that are known to be damaged, and those
// that a prune has announced it will delete.
func (c *creation) readAvoided(ctx context.Context) (err error) {
	if c.avoid, err = c.damagedChunks(ctx); err != nil {
		return err
	}
	return c.eachRecord(ctx, pruningFolder, func(_ string, chunks []chunkName, damage error) error {
		if damage != nil {
			return fmt.Errorf("%w; delete that object while no backup is being removed", damage)
		}
		for _, chunk := range chunks {
			c.avoid[chunk.nameKey()] = struct{}{}
		}
		return nil
	})
}

// settle makes sure that all chunks of a new backup exist, and that no concurrent prune will delete them. It stores the
// backup's description as pending, which protects the chunks from prunes that announce their deletes later. Then it
// reads the existing announcements, and checks the chunks. It uploads again those that are missing or announced, and
// repeats all this until a round finds none. The package comment explains why this order is safe.
func (c *creation) settle(ctx context.Context) error {
	for round := 1; round <= roundsMax; round++ {
		if err := c.storePending(ctx, round); err != nil {
			c.listInDoubt = true // the failed put may still arrive, which [creation.withdraw] must allow for
			return err
		}
		if err := c.checkBegunHere(ctx); err != nil {
			return err
		}
		if err := c.readAvoided(ctx); err != nil {
			return err
		}
		settled := true
		for _, p := range c.passes(int(c.head.Bytes() / c.ChunkBytes())) {
			lacking, err := c.lacking(ctx, p)
			if err == nil && len(lacking) > 0 {
				settled = false
				err = c.replace(ctx, lacking)
			}
			if err != nil {
				return c.unlessDiscarded(ctx, err)
			}
		}
		if settled {
			return nil
		}
	}
	err := fault.New(fault.Corrupt, "chunks were missing again after %d uploads: does the storage list all that it has stored?", roundsMax)
	return c.unlessDiscarded(ctx, err)
}

// lacking returns the chunks that the new backup refers to but cannot use: those that are missing, truncated, archived,
// damaged, or about to be pruned. It checks only the shards (groups of chunks, by hash) that p covers.
func (c *creation) lacking(ctx context.Context, p pass) (keys, error) {
	wanted := make([]keys, shards)
	err := c.eachPart(ctx, c.head.Images, func(_ Image, entries []entry) error {
		for _, e := range entries {
			if shard := e.chunk.shard(); p.covers(shard) {
				if wanted[shard] == nil {
					wanted[shard] = keys{}
				}
				wanted[shard][e.chunk.nameKey()] = struct{}{}
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	err = inParallel(ctx, wanted, c.dropPresent)
	lacking := keys{}
	for _, left := range wanted {
		maps.Copy(lacking, left)
	}
	return lacking, err
}

// dropPresent lists one shard (a group of chunks, by hash), and deletes from the set wanted each chunk that is present
// and usable. The chunks that remain in wanted must be uploaded again.
func (c *creation) dropPresent(ctx context.Context, shard int, wanted keys) error {
	if len(wanted) == 0 {
		return nil
	}
	found, err := c.listSized(ctx, shardPrefix(shard), func(name chunkName) bool { return wanted.has(name.nameKey()) })
	for _, l := range found {
		switch key := l.name.nameKey(); {
		case l.archived && ownerOf(string(l.name)) == runOf(c.head.ID):
			// The storage has archived a chunk that this very backup has uploaded. It would archive another upload too.
			return fault.New(fault.Corrupt, "a chunk that this backup has stored is already %w", ErrArchived)
		case !l.archived && !l.tooSmall() && !c.avoid.has(key):
			delete(wanted, key)
		}
	}
	return err
}

// replace reads the data of the lacking chunks from the images again, and stores them. It rewrites each part of an
// image's list of chunks that named such a chunk.
func (c *creation) replace(ctx context.Context, lacking keys) error {
	for i, image := range c.head.Images {
		for j, name := range image.Lists {
			entries, err := c.getPart(ctx, name)
			if err != nil {
				return err
			}
			whole := true
			for k, e := range entries {
				if lacking.has(e.chunk.nameKey()) {
					entries[k].chunk = ""
					whole = false
					c.meter.Expect(c.chunkLength(image.Size, e.offset))
				}
			}
			if whole {
				continue
			}
			if image.Lists[j], _, err = c.storePart(ctx, i, entries); err != nil {
				return fmt.Errorf("image %s: %w", image.Names[0], err)
			}
		}
	}
	return nil
}

// commit makes the backup complete by storing its final head, the object that describes it. It then lists the backup's
// heads, to confirm that the backup was not removed while it was being made.
func (c *creation) commit(ctx context.Context) error {
	if err := c.putHead(ctx, backupsFolder+c.head.ID, c.head); err != nil {
		return err
	}
	h, err := c.headsOf(ctx, c.head.ID)
	if errors.Is(err, errNoBackup) {
		return errDiscarded()
	} else if err != nil { // it may have been discarded
		return fmt.Errorf("backup %s was stored, but could not be confirmed; it counts only if it is listed as complete: %w", c.head.ID, err)
	}
	if !c.beganIn(h) {
		if err := c.takeBackIfStrayed(ctx, h); err != nil {
			return err
		}
	}
	_ = c.deleteAll(ctx, h.pending[c.head.ID]) // pending heads that stay do no harm, and the next backup deletes them
	if !h.committed[c.head.ID] {
		return fault.New(fault.Corrupt, "the storage does not list the backup that it has just stored")
	}
	return nil
}

func (c *creation) firstHead() string { return pendingFolder + c.head.ID + ".0" }

func (c *creation) beganIn(h heads) bool { return slices.Contains(h.pending[c.head.ID], c.firstHead()) }

// checkBegunHere fails if the storage lacks the backup's first pending head. Otherwise a backup would store all its
// chunks again in a bucket that has replaced its own.
func (c *creation) checkBegunHere(ctx context.Context) error {
	found, err := names(ctx, c.storage, c.firstHead())
	if err != nil || len(found) > 0 {
		return err
	}
	return c.unlessDiscarded(ctx, nil)
}

// takeBackIfStrayed fails, and deletes the heads h of the backup, if its commit has gone to a bucket that has replaced
// its own, and cannot restore it. The lack of the first pending head does not prove that, because
// [Repository.DiscardEarlier] deletes it after a commit. The parts of its lists were stored beside that head, so they
// decide. Only for a backup without parts does the key.
func (c *creation) takeBackIfStrayed(ctx context.Context, h heads) error {
	hasParts := false
	err := c.eachPart(ctx, c.head.Images, func(Image, []entry) error {
		hasParts = true
		return nil
	})
	if err == nil && !hasParts {
		err = c.checkSameKey(ctx)
	}
	if !errors.Is(err, ErrReplaced) && !errors.Is(err, errMissing) {
		return err
	}
	return errors.Join(Replaced(), c.deleteAll(ctx, h.of(c.head.ID)))
}

// unlessDiscarded returns err, unless the backup has been removed while it was being made. That explains why its
// objects are missing, so the result then reports the removal instead. The same goes for a replaced bucket.
func (c *creation) unlessDiscarded(ctx context.Context, err error) error {
	switch h, gone := c.headsOf(ctx, c.head.ID); {
	case errors.Is(gone, errNoBackup):
		return errDiscarded()
	case gone == nil && !c.beganIn(h):
		return Replaced()
	}
	return err
}

func errDiscarded() error {
	return fault.New(fault.NotFound, "the backup was removed from the repository while it was being made")
}
