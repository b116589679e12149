// Package histories tests that a reader of the control streams gets the same state from a snapshot as from the facts
// that it replaces. It draws facts of every kind, and fills their fields by reflection. So a kind or a field that is
// added later, folded by a reader and missing in snapshots, fails that reader's test.
package histories

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// Compaction reduces the messages of a stream to a snapshot.
type Compaction interface {
	Add(seq uint64, data []byte)
	Facts() ([]events.KeptFact, error)
}

// Reader is one reader's fold.
type Reader struct {
	Evolve func(stream string, seq uint64, fact events.Fact)
	// State returns what is compared, including unexported fields.
	State func() any
}

// Check folds random histories of streams in three ways, and compares the states: every fact; the newest snapshot and
// the rest; and the same in a reader that had read some of the history before. That snapshot builds on earlier ones.
func Check[C Compaction](t *testing.T, newCompaction func(stream string) C, streams []string, newReader func() Reader, options ...cmp.Option) {
	t.Helper()
	options = append(options, cmpopts.EquateEmpty(), cmp.Exporter(func(reflect.Type) bool { return true }))
	for seed := range seeded.Each(t, tier.Rounds(uint64(100))) {
		random := rand.New(rand.NewPCG(seed, 0))
		whole, fresh, overtaken := newReader(), newReader(), newReader()
		for _, i := range random.Perm(len(streams)) {
			h := history{t: t, stream: streams[i], facts: draw(random, streams[i])}
			snapshot, ended := h.newestSnapshot(random, func() Compaction { return newCompaction(h.stream) })
			h.feed(whole, 1, h.last())
			h.feed(overtaken, 1, random.Uint64N(ended+1))
			for _, r := range []Reader{fresh, overtaken} {
				r.Evolve(h.stream, ended, snapshot)
				h.feed(r, ended+1, h.last())
			}
		}
		if diff := cmp.Diff(whole.State(), fresh.State(), options...); diff != "" {
			t.Fatalf("a new reader (-all facts +snapshot):\n%s", diff)
		}
		if diff := cmp.Diff(whole.State(), overtaken.State(), options...); diff != "" {
			t.Fatalf("a running reader (-all facts +snapshot):\n%s", diff)
		}
	}
}

// history is the content of a stream. The sequence of a fact is its index plus one.
type history struct {
	t      *testing.T
	stream string
	facts  []events.Fact
}

func (h history) last() uint64 { return uint64(len(h.facts)) }

func (h history) feed(r Reader, from, to uint64) {
	for seq := from; seq <= to; seq++ {
		r.Evolve(h.stream, seq, h.facts[seq-1])
	}
}

// newestSnapshot makes a snapshot at each beginning in the history. It returns the last one, and where that ends.
func (h history) newestSnapshot(random *rand.Rand, newCompaction func() Compaction) (*events.StreamSnapshot, uint64) {
	snapshot, c := &events.StreamSnapshot{Stream: h.stream}, newCompaction()
	var kept []events.KeptFact
	for i, fact := range h.facts {
		if _, begins := fact.(*events.StreamSnapshotBegun); begins {
			kept, snapshot.Begun, c = must(c.Facts())(h.t), uint64(i+1), newCompaction()
			for _, k := range kept {
				c.Add(k.Sequence, k.Data)
			}
		}
		c.Add(uint64(i+1), must(events.Marshal(fact))(h.t))
	}
	for _, k := range kept {
		snapshot.Facts = append(snapshot.Facts, events.SequencedFact{Sequence: k.Sequence, Fact: must(events.Unmarshal(k.Data))(h.t)})
	}
	ended := min(snapshot.Begun+random.Uint64N(4), h.last())
	for seq := snapshot.Begun; seq <= ended; seq++ {
		snapshot.Facts = append(snapshot.Facts, events.SequencedFact{Sequence: seq, Fact: h.facts[seq-1]})
	}
	return snapshot, ended
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}
