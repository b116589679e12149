package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/internal/base/lists"
)

// Verified is the result of a verification.
type Verified struct {
	Backups int
	// CheckedBytes is the content of the chunks that were read. A chunk counts once.
	CheckedBytes uint64
	// LostChunks are missing, damaged or archived, and have no substitute.
	LostChunks int
	// Damaged has the first cause for each backup that cannot be restored whole, by ID.
	Damaged map[string]string
	// LostBases are those of them that have segments, but no head. They get no [Finding].
	LostBases []string
	// Archived is set if one of those causes is an object in an archive.
	Archived bool
	// Unrecorded says why only the [DamageTable] has the result, and not the repository.
	Unrecorded error
}

// verification is the state of a check of backups. A full verification reads every chunk. A survey is a cheaper check,
// which trusts each chunk that is listed and not known to be damaged.
type verification struct {
	*inspection
	meter   Meter // nil in a survey
	healing bool  // all its backups have findings already
	result  Verified

	// For one pass, by name: the chunks that were read, and for the lost ones whether they are archived.
	seen keys
	lost map[uint64]bool
	// For one pass of a survey, by hash: the contents that have an object against which nothing is known.
	trusted keys
}

// Verify reads the given backups, or else all complete ones. It records the damaged chunks, so that later backups store
// them again, and a [Finding] for each damaged backup. Damage is part of the result, and no error.
func (r *Repository) Verify(ctx context.Context, ids []string, meter Meter) (Verified, error) {
	ids = slices.Clone(ids)
	// A head is a backup's description. Look for lost ones if all backups are verified, or if a given one is unreadable.
	mayLackHeads := len(ids) == 0
	for i, id := range ids {
		b, err := r.Get(ctx, id)
		if err != nil && !IsLost(err) {
			return Verified{}, err
		}
		mayLackHeads = mayLackHeads || err != nil
		ids[i] = cmp.Or(b.Continuous.Base, id) // a base is verified with all its segments
	}

	v := &verification{meter: meter}
	err := v.run(ctx, r, ids)
	if err == nil && mayLackHeads {
		err = v.addLostBases(ctx, ids)
	}
	if err == nil && len(ids) > 0 && v.result.LostChunks > 0 { // other backups may need the lost chunks too
		err = r.Survey(ctx)
	}
	return v.result, err
}

// Survey records a [Finding] for every backup that needs a chunk which is missing, archived or known to be damaged. It
// reads every backup's list of chunks, but downloads only the chunks that are suspect.
func (r *Repository) Survey(ctx context.Context) error { return new(verification).run(ctx, r, nil) }

// Reconsider checks again the backups that are recorded as damaged, and clears the record of each backup that is whole
// again. A later backup heals an earlier one if it uploads the content of the lost chunks again.
func (r *Repository) Reconsider(ctx context.Context) error {
	if err := r.ReadFindings(ctx); err != nil {
		return err
	}
	ids := lists.Map(r.table.Findings(), func(f Finding) string { return f.ID })
	if len(ids) == 0 {
		return nil
	}
	return (&verification{healing: true}).run(ctx, r, ids)
}

// run checks the given backups, or else all committed ones, and records what it finds.
func (v *verification) run(ctx context.Context, r *Repository, ids []string) (err error) {
	v.result.Damaged = map[string]string{}
	if v.inspection, err = r.inspect(ctx); err != nil {
		return err
	}
	backups, err := v.selectBackups(ctx, ids)
	if err != nil {
		return err
	}

	passes, err := r.passesOverAll(ctx)
	if err != nil {
		return err
	}
	for _, p := range passes {
		if err := v.runPass(ctx, backups, p); err != nil {
			return err
		}
	}
	for _, b := range backups {
		if !b.IsBase() {
			continue
		}
		if err := v.classify(ctx, b, v.checkSegments(ctx, b)); err != nil {
			return err
		}
	}

	// A finding is a stored note that a backup is damaged. Delete those about the backups that have now proved sound.
	suspected := map[string]bool{}
	for _, e := range v.earlier.Findings {
		suspected[e.ID] = true
	}
	for _, b := range backups {
		if suspected[b.ID] && v.result.Damaged[b.ID] == "" {
			r.table.setResult(b.ID, v.earlier)
		}
	}
	v.record(ctx)
	v.result.Unrecorded = v.refusal
	return nil
}

// selectBackups reads the descriptions of the backups with the given IDs, or of all committed backups if ids is empty.
// A backup whose description is lost is recorded as damaged, and not returned.
func (v *verification) selectBackups(ctx context.Context, ids []string) (backups []Backup, err error) {
	if len(ids) == 0 {
		h, err := v.listHeads(ctx, "")
		if err != nil {
			return nil, err
		}
		ids = slices.DeleteFunc(h.ids(), func(id string) bool { return !h.committed[id] })
	}
	for _, id := range ids {
		b, err := v.getHead(ctx, backupsFolder+id, id)
		if err == nil {
			backups = append(backups, b)
		} else if err = v.classify(ctx, Backup{ID: id}, err); err != nil {
			return nil, err
		}
		if v.meter != nil {
			v.meter.Expect(b.Bytes())
		}
	}
	v.result.Backups = len(ids)
	return backups, nil
}

// runPass checks the chunks of some backups, and records the backups that have lost any. To bound memory, it handles
// only the shards (groups of chunks, by hash) that p covers.
func (v *verification) runPass(ctx context.Context, backups []Backup, p pass) error {
	v.seen = keys{}
	v.lost = map[uint64]bool{}
	v.trusted = keys{}
	check := v.check
	if v.meter == nil {
		// Without a meter this is a survey, which trusts the listed chunks that are not known to be damaged.
		check = v.survey
		err := v.listShards(ctx, p.covers, func(c chunkName, archived bool) {
			if !archived && !v.known.has(c.nameKey()) {
				v.trusted[c.hashKey()] = struct{}{}
			}
		})
		if err != nil {
			return err
		}
	}
	for _, b := range backups {
		if err := v.classify(ctx, b, check(ctx, b, p)); err != nil {
			return err
		}
	}
	v.result.LostChunks += len(v.lost)
	return nil
}

// classify handles an error from checking the backup b. If the error means that an object is lost, classify records b
// as damaged and returns nil. It returns any other error.
func (v *verification) classify(ctx context.Context, b Backup, err error) error {
	if !IsLost(err) {
		return err
	}
	err = v.unlessRemoved(ctx, b.ID, err)
	switch {
	case errors.Is(err, errNoBackup): // the backup was removed meanwhile, which is no damage
	case !IsLost(err):
		return err
	case v.result.Damaged[b.ID] == "": // only the first cause is kept
		v.result.Damaged[b.ID] = err.Error()
		v.result.Archived = v.result.Archived || errors.Is(err, ErrArchived)
		// When known damage is being rechecked (healing), the backup has its record already.
		if !v.healing {
			v.condemn(ctx, b, err)
		}
	}
	return nil
}

// survey checks cheaply whether a backup has all its chunks in the shards that p covers, and returns the error of the
// first lost object. It skips the chunks in v.trusted, which are listed and not known to be damaged. It reads the other
// chunks before it calls them lost, because an object may have been put back.
func (v *verification) survey(ctx context.Context, b Backup, p pass) error {
	return v.eachPart(ctx, b.Images, func(image Image, entries []entry) error {
		for _, e := range entries {
			if !p.covers(e.chunk.shard()) || v.trusted.has(e.chunk.hashKey()) {
				continue
			}
			if err := v.useEntry(ctx, e, func([]byte) error { return nil }); err != nil {
				return fmt.Errorf("image %s %w", image.Names[0], err)
			}
			v.trusted[e.chunk.hashKey()] = struct{}{}
		}
		return nil
	})
}

// check reads a backup's chunks in the shards (groups of chunks, by hash) that p covers. It skips the chunks that were
// read for another backup. It goes on after a lost object, and then returns the error of the first.
func (v *verification) check(ctx context.Context, b Backup, p pass) (loss error) {
	for _, image := range b.Images {
		for _, name := range image.Lists {
			err := v.checkPart(ctx, image, name, p)
			if err != nil && !IsLost(err) {
				return err
			}
			loss = cmp.Or(loss, err)
		}
	}
	return loss
}

// checkPart reads and checks the chunks that one part of an image's list names, as far as the pass p covers them. A
// chunk that an earlier call has read is not read again. If any of the part's chunks is lost, checkPart returns an
// error about the first.
func (v *verification) checkPart(ctx context.Context, image Image, name string, p pass) error {
	entries, err := v.getPart(ctx, name)
	if err != nil {
		return err
	}
	defer v.record(ctx)

	var unread []entry
	for _, e := range entries {
		switch key := e.chunk.nameKey(); {
		case !p.covers(e.chunk.shard()):
		case v.seen.has(key):
			v.meter.Done(v.chunkLength(image.Size, e.offset))
		default:
			v.seen[key] = struct{}{}
			unread = append(unread, e)
		}
	}
	err = inParallel(ctx, unread, func(ctx context.Context, _ int, e entry) error { return v.checkEntry(ctx, image, e) })
	if err != nil {
		return err
	}

	for _, e := range entries {
		switch archived, lost := v.lost[e.chunk.nameKey()]; {
		case archived:
			return fmt.Errorf("image %s at byte %d: %s is %w", image.Names[0], e.offset, e.chunk, ErrArchived)
		case lost:
			return fmt.Errorf("image %s at byte %d: %s is missing or %w", image.Names[0], e.offset, e.chunk, errDamaged)
		}
	}
	return nil
}

// checkEntry reads a chunk. It notes a loss in v.lost, and returns only other errors.
func (v *verification) checkEntry(ctx context.Context, image Image, e entry) error {
	err := v.readEntry(ctx, image, e, v.meter, func([]byte) error { return nil })
	v.mu.Lock()
	defer v.mu.Unlock()
	v.result.CheckedBytes += v.chunkLength(image.Size, e.offset)
	if !IsLost(err) {
		return err
	}
	v.lost[e.chunk.nameKey()] = errors.Is(err, ErrArchived)
	return nil
}

// checkSegments checks the segments (uploads of changes) that build on the whole backup base, and returns the first
// loss, or any other error. A full verification reads every segment that can be reached. The cheaper survey, which has
// no meter, rereads only the segments that were found lost before.
func (v *verification) checkSegments(ctx context.Context, base Backup) error {
	t, err := v.listTree(ctx, base)
	if err != nil {
		return err
	}
	sound, _ := t.split()
	unread := sound[1:] // without the root, which is the base
	if v.meter == nil {
		unread = nil
		for _, e := range v.earlier.Findings {
			if s, ok := t.segmentWith(e.Segment); ok {
				unread = append(unread, s)
			}
		}
	}

	var packs []string
	lostIndex := v.eachIndex(ctx, unread, func(s segment, x index) error {
		packs = append(packs, lists.Map(x.Packs, func(end string) string { return s.packPrefix() + end })...)
		return nil
	})
	losses := make([]error, len(packs))
	err = inParallel(ctx, packs, func(ctx context.Context, i int, name string) error {
		losses[i] = v.checkPack(ctx, name)
		if IsLost(losses[i]) {
			return nil
		}
		return losses[i]
	})
	return cmp.Or(err, cmp.Or(losses...), lostIndex, t.Gap())
}

// checkPack reads and checks a pack, an object with the data of a segment. It charges the bytes to the meter only
// afterwards, because the pack's length is not known before.
func (v *verification) checkPack(ctx context.Context, name string) error {
	var length uint64
	err := v.withChunk(ctx, func(buffer []byte) error {
		content, err := v.getPack(ctx, name, buffer)
		length = uint64(len(content))
		return err
	})
	if err != nil || v.meter == nil {
		return err
	}
	v.mu.Lock()
	v.result.CheckedBytes += length
	v.mu.Unlock()
	v.meter.Expect(length)
	defer v.meter.Done(length)
	return v.meter.Admit(ctx, length)
}

// addLostBases adds to the result the lost bases: whole backups that have vanished, although segments of changes still
// build on them. If ids is not empty, it adds only the bases in ids. No finding of damage is stored for them, because
// any listing reveals the loss.
func (v *verification) addLostBases(ctx context.Context, ids []string) error {
	lost, err := v.findLostBases(ctx, "")
	for run := range lost {
		if len(ids) == 0 {
			v.result.Backups++
		} else if !slices.Contains(ids, lost.id(run)) {
			continue
		}
		v.result.Damaged[lost.id(run)] = lostHead(run).Error()
		v.result.LostBases = append(v.result.LostBases, lost.id(run))
	}
	return err
}
