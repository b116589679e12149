package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/internal/base/fault"
)

// Remove removes a backup in any state. Its space is freed by the next [Repository.Prune]. If the backup is still being
// made, the removal makes that work fail.
func (r *Repository) Remove(ctx context.Context, id string) error {
	h, err := r.headsOf(ctx, id)
	if errors.Is(err, errNoBackup) {
		moment, _ := r.Get(ctx, id)
		base := moment.Continuous.Base
		switch {
		case base == "": // the ID is of nothing, as err says
		case runOf(base) == runOf(id): // the ID names a base whose head has vanished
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

	// While the backup has pending heads, the upload of its committed head may still arrive, even for a second time. The
	// marker makes listings ignore that head, which would otherwise bring the backup back.
	if len(h.pending[id]) > 0 {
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

// putEmpty stores a marker, an object whose content is never read. If the storage has no room for an encrypted object,
// putEmpty tries an object of zero bytes.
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

// DiscardEarlier removes the unfinished backups that b's writer began no later than b. b itself must have ended. A
// writer makes one backup at a time, so those backups have failed. DiscardEarlier reports whether it has removed any,
// even if it returns an error. Their space is freed by the next [Repository.Prune].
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

// Prune deletes the objects that no backup needs, and returns the number of deleted chunks. It keeps the objects of a
// lost base: a whole backup whose description has vanished while segments still build on it. That backup is usable
// again if its description is put back.
func (r *Repository) Prune(ctx context.Context) (deleted int, _ error) {
	for range roundsMax {
		n, err := r.pruneMarked(ctx)
		deleted += n
		if fault.CodeOf(err) == fault.NoSpace { // the marker may have taken the last room
			n, err = pruning{Repository: r}.prune(ctx)
			deleted += n
		}
		if !errors.Is(err, errUnmarked) {
			return deleted, err
		}
	}
	return deleted, fault.New(fault.Busy, "other prunes keep overtaking this one")
}

// markerPrefix begins the name of the empty object that a prune stores before it reads anything.
const markerPrefix = pruningFolder + "begun-"

// errUnmarked means that a prune must begin again: what it has read may be of another copy of the repository.
var errUnmarked = errors.New("the marker of a prune is gone")

// pruning is a prune that is under way.
type pruning struct {
	*Repository
	marker string // empty if the storage is too full for one
}

// pruneMarked prunes for as long as its marker exists. An older copy of the repository lacks that, and may have backups
// that need what the prune has found unused. At its end it deletes the markers that it has found, which killed prunes
// may have left. A prune that is still running then begins again.
func (r *Repository) pruneMarked(ctx context.Context) (deleted int, err error) {
	earlier, err := names(ctx, r.storage, markerPrefix)
	if err != nil {
		return 0, err
	}
	p := pruning{Repository: r, marker: markerPrefix + randomHex(16)}
	if err := r.storage.Put(ctx, p.marker, []byte{}); err != nil {
		return 0, err
	}
	defer func() { _ = r.storage.Delete(ctx, p.marker) }() // if it stays, the next prune deletes it
	if err := r.checkSameKey(ctx); err != nil {
		return 0, err
	}
	if deleted, err = p.prune(ctx); err != nil {
		return deleted, err
	}
	return deleted, r.deleteAll(ctx, earlier)
}

// deleteChecked deletes objects, each only after it has seen the marker.
func (r pruning) deleteChecked(ctx context.Context, names []string) error {
	return inParallel(ctx, names, func(ctx context.Context, _ int, name string) error {
		if r.marker != "" {
			if err := r.checkExists(ctx, r.marker); errors.Is(err, errMissing) {
				return errUnmarked
			} else if err != nil {
				return err
			}
		}
		return r.storage.Delete(ctx, name)
	})
}

func (r pruning) prune(ctx context.Context) (deleted int, err error) {
	lost, err := r.findLostBases(ctx, "")
	if err != nil {
		return 0, err
	}
	// Delete the lists first. A prune must store an announcement before it deletes chunks, and full storage has no other
	// space for that.
	if err := r.pruneLists(ctx, lost); err != nil {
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

// readNeeded adds to n the chunks that any backup, finished or not, refers to. Repeated calls read only the lists of
// chunks that are new. It fails if a list is unreadable, because a prune could then delete chunks that are in use.
func (r *Repository) readNeeded(ctx context.Context, n *needed) error {
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return err
	}
	for _, id := range h.ids() {
		all := h.of(id)
		if !h.committed[id] {
			// The backup is unfinished, so all chunks that it has uploaded count as needed. It may commit and delete its
			// pending heads (descriptions) before they are read here, so its committed head is tried too.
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

// readList adds to n the chunks that one head (a stored description of the backup id) refers to. name is the head's
// object. A head that is gone adds nothing. A listing must confirm that the head is gone, because after a false "not
// found" the prune would delete the backup's chunks.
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

// prunePass deletes the chunks that no backup needs, and returns their number. It handles only the shards (groups of
// chunks, by hash) that p covers, which bounds its memory. It keeps the chunks of the backups in lost, whose
// descriptions may yet be put back.
func (r pruning) prunePass(ctx context.Context, p pass, lost lostBases) (deleted int, err error) {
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

// deleteUnused deletes those of the given chunks that are still unused, and returns their number. It first stores an
// announcement that names the chunks, and then rereads into n which chunks the backups need. So a concurrent backup
// either sees the announcement and avoids the chunks, or has stored its list in time to protect them.
func (r pruning) deleteUnused(ctx context.Context, n *needed, chunks []chunkName) (int, error) {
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
		// The announcement can be withdrawn, because no request to delete its chunks has been sent.
		return 0, errors.Join(err, r.storage.Delete(ctx, announcement))
	}
	var unused []string
	for _, c := range chunks {
		if !n.has(c) {
			unused = append(unused, string(c))
		}
	}
	r.marker = cmp.Or(r.marker, announcement) // that too was stored before the lists were read
	if err := r.deleteChecked(ctx, unused); err != nil {
		return 0, err
	}
	return len(unused), r.storage.Delete(ctx, announcement)
}

// pruneLists deletes what removed backups have left, other than chunks: their lists of chunks, their temporary files,
// the findings of damage about them, and their discarded heads. A backup exists as long as it has a head, the object
// that describes it. A backup stores a head before anything else, so pruneLists lists the heads last, and cannot
// mistake a new backup for a removed one. It keeps the objects of the backups in lost, whose heads may yet be put back.
func (r pruning) pruneLists(ctx context.Context, lost lostBases) error {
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
	return r.deleteChecked(ctx, slices.Concat(unused, findings, h.discarded))
}

// pruneRecords deletes the records whose chunks are all gone. A record is a list of chunks: either a prune's
// announcement of what it will delete, or a list of damaged chunks. It keeps an unreadable announcement and any
// archived record, because their chunks are unknown.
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

// pruneSegments deletes the segments (uploads of changes) of continuous backups whose base, the whole backup that they
// build on, has been removed. It keeps the segments of the bases in lost, which have vanished without a removal. A base
// is committed before its first segment is stored. So pruneSegments lists the backups after the segments, and cannot
// miss the base of a listed segment.
func (r pruning) pruneSegments(ctx context.Context, lost lostBases) error {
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
			if err := r.deleteChecked(ctx, unused); err != nil {
				return err
			}
		}
	}
	return nil
}

// recordRemoval stores a marker that the backup id is being removed on purpose, if that backup is the base of a
// continuous backup. Without the marker, its remaining segments would suggest that the base was lost by accident. The
// marker is never deleted, because a delayed upload of a segment may still arrive.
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

// needLost marks as needed the chunks of the backups in lost, whose heads (describing objects) have vanished. A prune
// then keeps those chunks, so such a backup is whole again if its head is put back.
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
