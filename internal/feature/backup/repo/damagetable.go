package repo

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"regexp"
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
	// Segment names the lost object if that is a segment's. The base and the moments before that segment can then still
	// be restored.
	Segment string `json:"segment,omitempty"`
}

var segmentInCause = regexp.MustCompile(`\b(?:segments|blocks)/[0-9a-f]{16}-[0-9a-f-]+`)

// upgraded completes a stored finding. Releases up to 0.6.0 have named its segment only in the cause.
func (f Finding) upgraded() Finding {
	f.Segment = cmp.Or(f.Segment, segmentInCause.FindString(f.Cause))
	return f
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

// absentMax bounds the repositories whose damage a table keeps while another one is in their place.
const absentMax = 32

type tableState struct {
	// Of is the [Repository.Identity] that the state is about. It is empty before the first opening, and from release 0.6.0.
	Of string `json:"of,omitempty"`
	// Absent has the states of the repositories that were in its place before, by identity.
	Absent map[string]tableState `json:"absent,omitempty"`

	Findings map[string]tableEntry `json:"findings,omitempty"` // by the name of the object
	Chunks   []chunkName           `json:"chunks,omitempty"`   // damaged, and in no record
	// LostBases are in no record either, because a listing shows them.
	LostBases []string `json:"lost_bases,omitempty"`
}

func (s tableState) isEmpty() bool { return len(s.Findings)+len(s.Chunks)+len(s.LostBases) == 0 }

// about returns the state for the repository with an identity, and keeps the present one for the return of its own.
func (s tableState) about(identity string) tableState {
	if s.Of == "" || s.Of == identity {
		s.Of = identity
		return s
	}
	next := s.Absent[identity]
	next.Of = identity
	next.Absent = map[string]tableState{}
	maps.Copy(next.Absent, s.Absent)
	delete(next.Absent, identity)
	if !s.isEmpty() && len(next.Absent) < absentMax {
		s.Absent = nil
		next.Absent[s.Of] = s
	}
	return next
}

// encode returns what is saved of the state. Without damage that does not depend on the repository, so only damage
// creates a file.
func (s tableState) encode() []byte {
	if s.isEmpty() && len(s.Absent) == 0 {
		s = tableState{}
	}
	text, _ := json.Marshal(s) // texts always encode
	return text
}

type tableEntry struct {
	Finding
	Unstored bool `json:"unstored,omitempty"`
	Obsolete bool `json:"obsolete,omitempty"` // its object is to be deleted
}

// NewDamageTable returns a table that knows of no damage.
func NewDamageTable() *DamageTable { return &DamageTable{syncing: semaphore.NewWeighted(1)} }

// Persist makes the table survive restarts. It loads saved, which an earlier table has passed to its save function, or
// which is empty. From then on, the table calls save with its encoded state after each change, and save reports whether
// it has succeeded. Call Persist before the table is used.
func (t *DamageTable) Persist(saved []byte, save func([]byte) bool) (err error) {
	t.change(func(s *tableState) {
		if len(saved) > 0 {
			err = json.Unmarshal(saved, s)
		}
		for name, e := range s.Findings {
			e.Finding = e.upgraded()
			s.Findings[name] = e
		}

		// Drop what is malformed in the saved state.
		s.Chunks = slices.DeleteFunc(s.Chunks, func(c chunkName) bool { return !chunkPattern.MatchString(string(c)) })
		maps.DeleteFunc(s.Findings, func(name string, e tableEntry) bool { return e.ID == "" || findingID(name) != e.ID })
		s.LostBases = slices.DeleteFunc(s.LostBases, func(id string) bool { return !IsID(id) })

		t.save = save
		t.saved = s.encode()
	})
	return err
}

// current returns a copy of the state, which the caller may change.
func (t *DamageTable) current() tableState {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.state
	s.Findings = map[string]tableEntry{}
	s.Chunks = slices.Clone(s.Chunks)
	s.LostBases = slices.Clone(s.LostBases)
	maps.Copy(s.Findings, t.state.Findings)
	return s
}

// change calls f with a copy of the table's state, and makes the changed copy the current state. If the table is
// persistent and the state differs from the last saved one, change saves it.
func (t *DamageTable) change(f func(*tableState)) {
	t.saving.Lock()
	defer t.saving.Unlock()
	s := t.current()
	f(&s)
	t.mu.Lock()
	t.state = s
	t.mu.Unlock()

	text := s.encode()
	if t.save == nil || bytes.Equal(text, t.saved) {
		return
	}
	if t.save(text) {
		t.saved = text
	}
}

// Findings returns one finding for each damaged backup, sorted by the backup's ID. It reads only the table in memory,
// and never waits for the repository.
func (t *DamageTable) Findings() (all []Finding) {
	entries := t.current().Findings
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if e := entries[name]; !e.Obsolete {
			all = append(all, e.Finding)
		}
	}
	return slices.CompactFunc(all, func(a, b Finding) bool { return a.ID == b.ID })
}

// LostBases returns the IDs of the bases that are noted as lost.
func (t *DamageTable) LostBases() []string { return t.current().LostBases }

// NoteBase records whether the base id has lost the object that describes it. A base is the complete backup on which a
// continuous backup builds.
func (t *DamageTable) NoteBase(id string, lost bool) {
	t.change(func(s *tableState) {
		s.LostBases = slices.DeleteFunc(s.LostBases, func(other string) bool { return other == id })
		if lost {
			s.LostBases = append(s.LostBases, id)
		}
	})
}

// setResult records the result of checking the backup id. It replaces the old findings (notes of damage) about that
// backup by found, which is empty if the backup is sound. earlier must be the table's state from before the check. Only
// the findings in earlier are replaced, because a finding that was added since may be about newer damage.
func (t *DamageTable) setResult(id string, earlier tableState, found ...Finding) {
	t.change(func(s *tableState) {
		for name, e := range s.Findings {
			if earlier.Findings[name].ID != id {
				continue
			}
			// A finding that was never stored in the repository is simply dropped. A stored one stays in the table as
			// obsolete, because its object in the repository has yet to be deleted.
			if e.Unstored {
				delete(s.Findings, name)
				continue
			}
			e.Obsolete = true
			s.Findings[name] = e
		}
		for _, f := range found {
			s.Findings[findingName(id)] = tableEntry{Finding: f, Unstored: true}
		}
	})
}

// forget drops the findings about a backup that has been removed.
func (t *DamageTable) forget(id string) {
	t.change(func(s *tableState) {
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
