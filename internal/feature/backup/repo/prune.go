package repo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/internal/base/fault"
)

// Remove removes a backup in any state. Its space is freed by the next [Repository.Prune]. A backup that is still being
// made fails.
func (r *Repository) Remove(ctx context.Context, id string) error {
	h, err := r.headsOf(ctx, id)
	if errors.Is(err, errNoBackup) {
		moment, _ := r.Get(ctx, id)
		base := moment.Continuous.Base
		switch {
		case base == "": // the ID is of nothing, as err says
		case runOf(base) == runOf(id): // a lost base
			return r.recordRemoval(ctx, id)
		default:
			return fault.New(fault.Usage, "%s is a moment of a continuous backup: all of those go together, with their base %s", id, base)
		}
	}
	if err == nil && h.committed[id] {
		err = r.recordRemoval(ctx, id)
	}
	if err != nil {
		return err
	}

	if len(h.pending[id]) > 0 { // its commit may still arrive, even a second time
		if err := r.putEmpty(ctx, discardedFolder+id); err != nil {
			return err
		}
	}
	if err := r.deleteAll(ctx, h.of(id)); err != nil {
		return err
	}
	r.table.forget(id)
	return nil
}

// putEmpty stores an object of which only the name is ever read.
func (r *Repository) putEmpty(ctx context.Context, name string) error {
	_, err := r.put(ctx, name, nil)
	if fault.CodeOf(err) == fault.NoSpace { // an object without bytes may still fit
		err = r.storage.Put(ctx, name, nil)
	}
	return explainFull(err)
}

// explainFull says what to do about storage that has no room for the small objects which must precede deletes.
func explainFull(err error) error {
	if fault.CodeOf(err) != fault.NoSpace {
		return err
	}
	return fmt.Errorf("%w; a few KiB must be stored before anything is deleted: raise the quota, or delete some other file", err)
}

// DiscardEarlier removes the unfinished backups that the writer of an ended backup had begun before it. It reports
// whether it has removed any, also with an error. Their space is freed by the next [Repository.Prune].
func (r *Repository) DiscardEarlier(ctx context.Context, b Backup) (removed bool, err error) {
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return false, err
	}
	for id, pending := range h.pending {
		earlier, err := r.getHead(ctx, pending[0], id)
		switch {
		case IsLost(err):
			continue
		case err != nil: // handled below
		case earlier.Writer != b.Writer || earlier.Started > b.Started:
			continue
		case h.committed[id]: // only its pending heads are left over
			err = r.deleteAll(ctx, pending)
		default:
			err = r.Remove(ctx, id)
			removed = removed || err == nil
		}
		if err != nil && !errors.Is(err, errNoBackup) {
			return removed, err
		}
	}
	return removed, nil
}

// Prune deletes the objects that no backup needs, and returns how many chunks those were. It keeps all of a lost base.
func (r *Repository) Prune(ctx context.Context) (deleted int, err error) {
	lost, err := r.findLostBases(ctx, "")
	if err != nil {
		return 0, err
	}
	if err := r.pruneLists(ctx, lost); err != nil { // first, because full storage needs their space for the announcements
		return 0, err
	}
	if err := r.pruneSegments(ctx, lost); err != nil {
		return 0, err
	}
	passes, err := r.passesOverAll(ctx)
	if err != nil {
		return 0, err
	}
	for _, p := range passes {
		n, err := r.prunePass(ctx, p, lost)
		deleted += n
		if err != nil {
			return deleted, err
		}
	}
	return deleted, r.pruneRecords(ctx)
}

// needed is what the lists name in the shards of one pass. It only grows.
type needed struct {
	pass    pass
	hashes  keys
	pending map[string]bool // by run
	read    map[string]bool // heads; they never change
}

func (n *needed) has(c chunkName) bool {
	return n.hashes.has(c.hashKey()) || n.pending[ownerOf(string(c))]
}

func (n *needed) add(entries []entry) {
	for _, e := range entries {
		if n.pass.covers(e.chunk.shard()) {
			n.hashes[e.chunk.hashKey()] = struct{}{}
		}
	}
}

// readNeeded adds the lists that are new since its last call.
func (r *Repository) readNeeded(ctx context.Context, n *needed) error {
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return err
	}
	for _, id := range h.ids() {
		all := h.of(id)
		if !h.committed[id] {
			// It may commit, and delete its pending heads, before they are read.
			n.pending[runOf(id)] = true
			all = append(all, backupsFolder+id)
		} else {
			all = all[:1] // the committed head
		}
		for _, name := range all {
			err := r.readList(ctx, n, name, id)
			err = r.unlessRemoved(ctx, id, err)
			switch {
			case errors.Is(err, ErrArchived):
				return fmt.Errorf("nothing more is deleted until the list of backup %s can be read: %w", id, err)
			case IsLost(err):
				return fmt.Errorf("nothing more is deleted until backup %s is removed, because its list cannot be read: %w", id, err)
			case err != nil && !errors.Is(err, errNoBackup):
				return err
			}
		}
	}
	return nil
}

// readList adds the list of one head, unless the head is gone. A listing must confirm that it is gone, because the prune
// would delete its chunks.
func (r *Repository) readList(ctx context.Context, n *needed, name, id string) error {
	if n.read[name] {
		return nil
	}
	b, err := r.getHead(ctx, name, id)
	if errors.Is(err, errMissing) {
		if listed, err := names(ctx, r.storage, name); err != nil || !slices.Contains(listed, name) {
			return err
		}
		b, err = r.getHead(ctx, name, id) // it may have committed just now
	}
	if err != nil {
		return err
	}
	n.read[name] = true
	return r.eachPart(ctx, b.Images, func(_ Image, entries []entry) error {
		n.add(entries)
		return nil
	})
}

// prunePass deletes the unused chunks in the shards of one pass, and returns how many those were.
func (r *Repository) prunePass(ctx context.Context, p pass, lost lostBases) (deleted int, err error) {
	n := &needed{pass: p, hashes: keys{}, pending: map[string]bool{}, read: map[string]bool{}}
	if err := r.readNeeded(ctx, n); err != nil {
		return 0, err
	}
	if err := r.needLost(ctx, n, lost); err != nil {
		return 0, err
	}

	// List a few shards at a time, and delete whenever enough chunks for an announcement have gathered, and at the end.
	var unused []chunkName
	for first := 0; first < shards; first += requestsMax {
		inGroup := func(shard int) bool { return p.covers(shard) && shard/requestsMax == first/requestsMax }
		err := r.listShards(ctx, inGroup, func(c chunkName, _ bool) {
			if !n.has(c) {
				unused = append(unused, c)
			}
		})
		if err != nil {
			return deleted, err
		}
		moreShards := first+requestsMax < shards
		if len(unused) < r.limits.recordChunks && moreShards {
			continue
		}
		for batch := range slices.Chunk(unused, r.limits.recordChunks) {
			count, err := r.deleteUnused(ctx, n, batch)
			if err != nil {
				return deleted, err
			}
			deleted += count
		}
		unused = nil
	}
	return deleted, nil
}

// deleteUnused deletes the chunks that are still unused once they are announced. The package comment explains the
// order.
func (r *Repository) deleteUnused(ctx context.Context, n *needed, chunks []chunkName) (int, error) {
	announcement, err := r.putRecord(ctx, pruningFolder, chunks)
	half := len(chunks) / 2
	if fault.CodeOf(err) == fault.NoSpace && half > 0 { // a shorter announcement may fit
		first, err := r.deleteUnused(ctx, n, chunks[:half])
		if err != nil {
			return 0, err
		}
		second, err := r.deleteUnused(ctx, n, chunks[half:])
		return first + second, err
	}
	if err != nil {
		return 0, explainFull(err)
	}

	if err := r.readNeeded(ctx, n); err != nil {
		return 0, errors.Join(err, r.storage.Delete(ctx, announcement)) // no delete was sent
	}
	var unused []string
	for _, c := range chunks {
		if !n.has(c) {
			unused = append(unused, string(c))
		}
	}
	if err := r.deleteAll(ctx, unused); err != nil {
		return 0, err
	}
	return len(unused), r.storage.Delete(ctx, announcement)
}

// pruneLists deletes the parts, findings and temporary files of backups that have no head, and discarded heads. A backup
// stores a head before anything else, so it lists the heads last.
func (r *Repository) pruneLists(ctx context.Context, lost lostBases) error {
	parts, err := names(ctx, r.storage, listsFolder)
	if err != nil {
		return err
	}
	temporary, err := names(ctx, r.storage, TempFolder)
	if err != nil {
		return err
	}
	findings, err := names(ctx, r.storage, findingsFolder)
	if err != nil {
		return err
	}
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return err
	}

	spared := map[string]bool{"": true} // files of other programs have no owner
	for _, id := range h.ids() {
		spared[runOf(id)] = true
	}
	unused := slices.DeleteFunc(append(parts, temporary...), func(name string) bool {
		owner := ownerOf(name)
		return spared[owner] || lost.has(owner)
	})
	findings = slices.DeleteFunc(findings, func(name string) bool {
		id := findingID(name)
		return id == "" || h.committed[id]
	})
	return r.deleteAll(ctx, slices.Concat(unused, findings, h.discarded))
}

// pruneRecords deletes the announcements and the records of damage whose chunks are all gone.
func (r *Repository) pruneRecords(ctx context.Context) error {
	for _, folder := range []string{pruningFolder, damagedFolder} {
		err := r.eachRecord(ctx, folder, func(name string, chunks []chunkName, damage error) error {
			unreadableAnnouncement := damage != nil && folder == pruningFolder
			if unreadableAnnouncement || errors.Is(damage, ErrArchived) {
				return nil
			}

			named := keys{}
			var used [shards]bool
			for _, c := range chunks {
				named[c.nameKey()] = struct{}{}
				used[c.shard()] = true
			}
			isUsed := func(shard int) bool { return used[shard] }
			anyLeft := false
			err := r.listShards(ctx, isUsed, func(c chunkName, _ bool) { anyLeft = anyLeft || named.has(c.nameKey()) })
			if err != nil || anyLeft {
				return err
			}
			return r.storage.Delete(ctx, name)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// pruneSegments deletes the indexes and packs whose base has no head, unless that is lost. A base is committed before its
// first segment, so it is enough to list the heads last.
func (r *Repository) pruneSegments(ctx context.Context, lost lostBases) error {
	for _, folder := range []string{segmentsFolder, blocksFolder, TempFolder} {
		runs := map[string]bool{}
		if err := r.storage.List(ctx, folder, func(name string) { runs[baseRunOf(name)] = true }); err != nil {
			return err
		}
		delete(runs, "") // objects that are neither indexes nor packs
		if len(runs) == 0 {
			continue
		}

		h, err := r.listHeads(ctx, "")
		if err != nil {
			return err
		}
		for _, id := range h.ids() {
			delete(runs, runOf(id))
		}

		for run := range runs {
			if lost.has(run) {
				continue
			}
			unused, err := names(ctx, r.storage, folder+run)
			if err != nil {
				return err
			}
			unused = slices.DeleteFunc(unused, func(name string) bool { return baseRunOf(name) != run })
			if err := r.deleteAll(ctx, unused); err != nil {
				return err
			}
		}
	}
	return nil
}

// recordRemoval notes that a base is about to be removed, so that it does not count as lost afterwards. It does nothing for
// another backup. The record stays, as a segment may still arrive.
func (r *Repository) recordRemoval(ctx context.Context, id string) error {
	b, err := r.getHead(ctx, backupsFolder+id, id)
	isBase := b.IsBase()
	if err != nil { // without a readable head, only segments show that it is a base
		err = r.storage.List(ctx, segmentsFolder+runOf(id), func(string) { isBase = true })
	}
	if err != nil || !isBase {
		return err
	}
	return r.putEmpty(ctx, removedFolder+runOf(id))
}

// needLost adds the chunks of lost bases, so that one is whole again if its head is put back.
func (r *Repository) needLost(ctx context.Context, n *needed, lost lostBases) error {
	if len(lost) == 0 {
		return nil
	}
	parts, err := names(ctx, r.storage, listsFolder)
	if err != nil {
		return err
	}
	for _, name := range slices.DeleteFunc(parts, func(name string) bool { return !lost.has(ownerOf(name)) }) {
		entries, err := r.getPart(ctx, name)
		if err != nil && !IsLost(err) {
			return err
		}
		n.add(entries)
	}
	return nil
}
