package repo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
)

// UseDamageTable makes the repository record damage in t, so that the knowledge survives when the repository is opened
// again. From then on, t tells only of this repository. Call it before any other method.
func (r *Repository) UseDamageTable(ctx context.Context, t *DamageTable) error {
	r.table = t
	if t.current().Of == r.Identity() {
		return nil
	}
	if err := t.syncing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer t.syncing.Release(1)
	t.change(func(s *tableState) { *s = s.about(r.Identity()) })
	return nil
}

// lockTable acquires the table's semaphore syncing. It fails if the table has gone over to another repository.
func (r *Repository) lockTable(ctx context.Context) error {
	if err := r.table.syncing.Acquire(ctx, 1); err != nil {
		return err
	}
	if of := r.table.current().Of; of != "" && of != r.Identity() {
		r.table.syncing.Release(1)
		return Replaced()
	}
	return nil
}

// ReadFindings updates this process's table of damage from the findings in the repository. A finding is a stored note
// that a backup cannot be restored whole, and other processes add and delete such notes. ReadFindings changes nothing
// in the repository, and sends only one request if there is no damage.
func (r *Repository) ReadFindings(ctx context.Context) error {
	if err := r.lockTable(ctx); err != nil {
		return err
	}
	defer r.table.syncing.Release(1)
	before := r.table.current().Findings
	stored, err := names(ctx, r.storage, findingsFolder)
	if err != nil || len(stored)+len(before) == 0 {
		return err
	}
	h, err := r.listHeads(ctx, "")
	if err != nil {
		return err
	}

	// Read the findings about committed backups that the table lacks.
	added := map[string]tableEntry{}
	for _, name := range stored {
		id := findingID(name)
		if before[name].ID != "" || !h.committed[id] {
			continue
		}
		text, err := r.get(ctx, name, nil)
		var f Finding
		switch {
		case errors.Is(err, errMissing):
			continue
		case err != nil && !IsLost(err):
			return err
		case err != nil || json.Unmarshal(text, &f) != nil || f.ID != id:
			f = Finding{ID: id, Cause: "it was found damaged, and the record of that cannot be read"}
		}
		added[name] = tableEntry{Finding: f.upgraded()}
	}

	// Forget the findings whose backup is gone, and those that were stored and have been deleted since.
	r.table.change(func(s *tableState) {
		maps.Copy(s.Findings, added)
		for name, e := range before {
			_, listed := slices.BinarySearch(stored, name)
			deleted := !listed && !e.Unstored
			if !h.committed[e.ID] || deleted {
				delete(s.Findings, name)
			}
		}
	})
	return nil
}

// storeDamageTable writes to the repository the damage that so far only this process knows, and deletes obsolete
// findings. A finding is a note that a backup cannot be restored whole.
//
// The names of damaged chunks are stored first. Otherwise another process could recheck a finding, trust those chunks
// because they are listed, and delete the finding. Obsolete findings are deleted last, after their replacements are
// stored, so that a damaged backup always has a finding.
func (r *Repository) storeDamageTable(ctx context.Context) error {
	if err := r.lockTable(ctx); err != nil {
		return err
	}
	defer r.table.syncing.Release(1)
	s := r.table.current()
	if n := len(s.Chunks); n > 0 {
		if _, err := r.putRecord(ctx, damagedFolder, s.Chunks); err != nil {
			return err
		}
		r.table.change(func(s *tableState) { s.Chunks = s.Chunks[n:] })
	}

	var obsolete []string
	for name, e := range s.Findings {
		if e.Obsolete {
			obsolete = append(obsolete, name)
		}
		if !e.Unstored {
			continue
		}
		text, _ := json.Marshal(e.Finding) // texts always encode
		if _, err := r.put(ctx, name, text); err != nil {
			return err
		}
		r.table.change(func(s *tableState) {
			droppedMeanwhile := s.Findings[name].ID == ""
			s.Findings[name] = tableEntry{Finding: e.Finding, Obsolete: droppedMeanwhile}
		})
	}

	if err := r.deleteAll(ctx, obsolete); err != nil || len(obsolete) == 0 {
		return err
	}
	r.table.change(func(s *tableState) {
		for _, name := range obsolete {
			delete(s.Findings, name)
		}
	})
	return nil
}

// damagedChunks returns the set of chunks that this process or the repository's records know to be damaged. The keys
// are those of [chunkName.nameKey].
func (r *Repository) damagedChunks(ctx context.Context) (keys, error) {
	known := keys{}
	add := func(chunks []chunkName) {
		for _, c := range chunks {
			known[c.nameKey()] = struct{}{}
		}
	}
	// Read the table before the records. Chunks move from the table to a record, so the other order could miss them in
	// both.
	add(r.table.current().Chunks)
	return known, r.eachRecord(ctx, damagedFolder, func(_ string, chunks []chunkName, _ error) error {
		add(chunks)
		return nil
	})
}

// inspection is work that reads backups, and records the damage that it meets. Storage that refuses the records does
// not stop it.
type inspection struct {
	*Repository
	earlier tableState // from before any chunk was read
	refusal error      // why the storage has not accepted a record

	mu    sync.Mutex
	known keys        // by name: the damaged chunks
	fresh []chunkName // those that the table lacks
}

// inspect loads the known damage, and returns an inspection, which records the further damage that a reader of backups
// meets. The inspection is usable even with an error, but may then record known damage again.
func (r *Repository) inspect(ctx context.Context) (_ *inspection, err error) {
	unread := r.ReadFindings(ctx)
	in := &inspection{Repository: r, earlier: r.table.current()}
	in.known, err = r.damagedChunks(ctx)
	return in, cmp.Or(unread, err)
}

// onDamage notes a damaged chunk, so that later backups do not reuse it. It may be called concurrently. Missing chunks
// need no such note, because every backup checks that its chunks exist.
func (in *inspection) onDamage(c chunkName) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.known.has(c.nameKey()) {
		in.known[c.nameKey()] = struct{}{}
		in.fresh = append(in.fresh, c)
	}
}

// record adds the newly found damaged chunks to this process's table of damage, unless the table is full. Then it
// writes the table's changes to the repository, unless an earlier write of this inspection has failed.
func (in *inspection) record(ctx context.Context) {
	if len(in.fresh) > 0 {
		in.table.change(func(s *tableState) {
			if len(s.Chunks) < in.limits.recordChunks {
				s.Chunks = append(s.Chunks, in.fresh...)
			}
		})
		in.fresh = nil
	}
	if in.refusal == nil {
		in.refusal = in.storeDamageTable(ctx)
	}
}

// condemn records that a backup cannot be restored whole.
func (in *inspection) condemn(ctx context.Context, b Backup, loss error) {
	in.record(ctx)
	found := Finding{ID: b.ID, Directory: b.Directory, Site: b.Site, Cause: loss.Error(), Segment: lostSegment(loss)}
	in.table.setResult(b.ID, in.earlier, found)
	in.record(ctx)
}
