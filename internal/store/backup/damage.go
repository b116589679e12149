package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Finding says that a backup cannot be restored whole.
type Finding struct {
	ID string `json:"id"`
	// Directory and Site are empty if the backup's head cannot be read.
	Directory string `json:"directory,omitempty"`
	Site      string `json:"site,omitempty"`
	Cause     string `json:"cause"`
}

// IsOf reports whether the backup is one of a directory. Without a head, the short hash in the ID decides.
func (f Finding) IsOf(directory string) bool {
	return f.Directory == directory || f.Directory == "" && MayBeOf(f.ID, directory)
}

// DamageTable is what a process knows of the damage in a repository: a copy of the findings that are stored there, and the
// changes that the storage has not accepted yet. Its methods may be called concurrently.
type DamageTable struct {
	syncing *semaphore.Weighted // of one; held over requests, so that a listing misses no finding which counts as stored
	saving  sync.Mutex          // after syncing, before mu; it guards save and saved
	save    func([]byte) bool
	saved   []byte

	mu    sync.Mutex
	state tableState
}

type tableState struct {
	Findings map[string]tableEntry `json:"findings,omitempty"` // by the name of the object
	Chunks   []chunkName           `json:"chunks,omitempty"`   // damaged, and in no record
}

type tableEntry struct {
	Finding
	Unstored bool `json:"unstored,omitempty"`
	Obsolete bool `json:"obsolete,omitempty"` // its object is to be deleted
}

// NewDamageTable returns a table that knows of no damage.
func NewDamageTable() *DamageTable { return &DamageTable{syncing: semaphore.NewWeighted(1)} }

// Persist makes an unused table continue from what an earlier one has saved, if anything. From then on it calls save
// after each change, which reports whether it has succeeded.
func (l *DamageTable) Persist(saved []byte, save func([]byte) bool) (err error) {
	l.change(func(s *tableState) {
		if len(saved) > 0 {
			err = json.Unmarshal(saved, s)
		}
		s.Chunks = slices.DeleteFunc(s.Chunks, func(c chunkName) bool { return !chunkPattern.MatchString(string(c)) })
		maps.DeleteFunc(s.Findings, func(name string, e tableEntry) bool { return e.ID == "" || findingID(name) != e.ID })
		l.save = save
		l.saved, _ = json.Marshal(s) // texts always encode
	})
	return err
}

func (l *DamageTable) current() tableState {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := tableState{map[string]tableEntry{}, slices.Clone(l.state.Chunks)}
	maps.Copy(s.Findings, l.state.Findings)
	return s
}

func (l *DamageTable) change(f func(*tableState)) {
	l.saving.Lock()
	defer l.saving.Unlock()
	s := l.current()
	f(&s)
	l.mu.Lock()
	l.state = s
	l.mu.Unlock()
	text, _ := json.Marshal(s) // texts always encode
	if l.save != nil && !bytes.Equal(text, l.saved) && l.save(text) {
		l.saved = text
	}
}

// Findings returns one finding for each damaged backup, by ID. It waits for no storage.
func (l *DamageTable) Findings() (all []Finding) {
	entries := l.current().Findings
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if e := entries[name]; !e.Obsolete {
			all = append(all, e.Finding)
		}
	}
	return slices.CompactFunc(all, func(a, b Finding) bool { return a.ID == b.ID })
}

// setResult replaces the earlier findings about a backup by one for loss, or by none if that is nil. earlier must be from
// before the backup was read: a finding that has come since may be about newer damage.
func (l *DamageTable) setResult(b Backup, loss error, earlier tableState) {
	l.change(func(s *tableState) {
		for name, e := range s.Findings {
			if earlier.Findings[name].ID == b.ID {
				e.Obsolete = true
				s.Findings[name] = e
				if e.Unstored {
					delete(s.Findings, name)
				}
			}
		}
		if loss != nil {
			s.Findings[findingName(b.ID)] = tableEntry{Finding: Finding{b.ID, b.Directory, b.Site, loss.Error()}, Unstored: true}
		}
	})
}

// forget drops the findings about a backup that has been removed.
func (l *DamageTable) forget(id string) {
	l.change(func(s *tableState) {
		maps.DeleteFunc(s.Findings, func(_ string, e tableEntry) bool { return e.ID == id })
	})
}

func findingName(id string) string { return findingsFolder + id + "." + randomHex(8) }

// findingID returns the backup that an object is a finding about, or "" if it is none.
func findingID(name string) string {
	rest, inFolder := strings.CutPrefix(name, findingsFolder)
	if id, _, ok := strings.Cut(rest, "."); ok && inFolder && IsID(id) {
		return id
	}
	return ""
}

// UseDamageTable replaces the table of a repository that has not been used yet, by one that outlasts it.
func (r *Repository) UseDamageTable(l *DamageTable) { r.table = l }

// ReadFindings brings the table up to date with what others have found, healed and removed. It changes nothing in the
// repository, and sends one request if there is no damage.
func (r *Repository) ReadFindings(ctx context.Context) error {
	if err := r.table.syncing.Acquire(ctx, 1); err != nil {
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
		added[name] = tableEntry{Finding: f}
	}
	r.table.change(func(s *tableState) {
		maps.Copy(s.Findings, added)
		for name, e := range before {
			if _, listed := slices.BinarySearch(stored, name); !h.committed[e.ID] || !listed && !e.Unstored {
				delete(s.Findings, name)
			}
		}
	})
	return nil
}

// storeDamageTable stores the changes that only the table has. The chunks go first, because a survey that lacked them would
// refute the findings. Obsolete findings go last, so that a damaged backup always has one.
func (r *Repository) storeDamageTable(ctx context.Context) error {
	if err := r.table.syncing.Acquire(ctx, 1); err != nil {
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
			s.Findings[name] = tableEntry{Finding: e.Finding, Obsolete: s.Findings[name].ID == ""}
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

// damagedChunks returns the chunks that are known to be damaged, by name.
func (r *Repository) damagedChunks(ctx context.Context) (keys, error) {
	known := keys{}
	add := func(chunks []chunkName) {
		for _, c := range chunks {
			known[c.nameKey()] = struct{}{}
		}
	}
	add(r.table.current().Chunks) // first, because they move from there to a record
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

// inspect begins an inspection. After an error that is usable too, but may record again what is known.
func (r *Repository) inspect(ctx context.Context) (_ *inspection, err error) {
	unread := r.ReadFindings(ctx)
	in := &inspection{Repository: r, earlier: r.table.current()}
	in.known, err = r.damagedChunks(ctx)
	return in, cmp.Or(unread, err)
}

// onDamage may be called concurrently. Missing chunks need no record, because each backup looks for those.
func (in *inspection) onDamage(c chunkName) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.known.has(c.nameKey()) {
		in.known[c.nameKey()], in.fresh = struct{}{}, append(in.fresh, c)
	}
}

// record moves the damaged chunks to the table, which takes a bounded number, and stores that.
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
	in.table.setResult(b, loss, in.earlier)
	in.record(ctx)
}
