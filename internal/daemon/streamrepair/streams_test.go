package streamrepair

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

func streamOf(name string) events.Stream {
	all := events.SiteStreams()
	return all[slices.IndexFunc(all, func(s events.Stream) bool { return s.Name == name })]
}

// leftWith returns what is left of a stream that held facts from a sequence on, of which nil
// ones cannot be read.
func leftWith(t *testing.T, name string, first uint64, facts ...events.Fact) remnant {
	t.Helper()
	rem := remnant{Stream: streamOf(name), first: first, last: first + uint64(len(facts)) - 1}
	for i, f := range facts {
		if f == nil {
			rem.damaged = true
			continue
		}
		m, err := message(f)
		if err != nil {
			t.Fatal(err)
		}
		m.Sequence = first + uint64(i)
		rem.messages, rem.readable = append(rem.messages, m), rem.readable+1
	}
	return rem
}

// In a rebuilt stream each message keeps its sequence, a filler replaces each unreadable one, and the repeated facts
// follow at the end.
func TestRefillKeepsPlaces(t *testing.T) {
	t.Parallel()
	a, b := &events.PoolCreated{Pool: "a"}, &events.PoolCreated{Pool: "b"}
	for what, facts := range map[string][]events.Fact{
		"the first": {nil, a, b}, "one between": {a, nil, b}, "the last": {a, b, nil}, "several": {nil, a, nil, nil, b, nil}, "all": {nil, nil},
	} {
		r, err := leftWith(t, events.StreamPools, 7, facts...).refill(&events.PoolCreated{Pool: "c"})
		if err != nil {
			t.Fatal(err)
		}
		if r.first != 7 || len(r.messages) != len(facts)+1 {
			t.Fatalf("%s: %d messages from %d on", what, len(r.messages), r.first)
		}
		for i, f := range append(slices.Clip(facts), &events.PoolCreated{Pool: "c"}) {
			if f == nil {
				f = fillerFact(events.StreamPools)
			}
			if want, _ := message(f); string(r.messages[i].Data) != string(want.Data) || r.messages[i].Subject != want.Subject {
				t.Errorf("%s: message %d is another", what, i)
			}
		}
	}
}

// Whatever says nothing can be stored where it is needed, and read.
func TestNothingFitsItsStream(t *testing.T) {
	t.Parallel()
	for _, s := range events.SiteStreams() {
		if s.LastPerSubject {
			continue
		}
		m, err := message(fillerFact(s.Name))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := events.Unmarshal(m.Data); err != nil {
			t.Errorf("%s: %v", s.Name, err)
		}
		if !slices.ContainsFunc(s.Subjects, func(p string) bool { return strings.HasPrefix(m.Subject, strings.TrimSuffix(p, ">")) }) {
			t.Errorf("%s takes no message at %s", s.Name, m.Subject)
		}
	}
}

func TestFollowerOfASubject(t *testing.T) {
	t.Parallel()
	for _, follower := range []string{"west.n1", "a site.Knoten ä", "=.=="} {
		id, got, ok := followerOf(events.PositionSubject("d1", follower))
		if !ok || id != "d1" || got != follower {
			t.Errorf("%q: %q of %s, %v", follower, got, id, ok)
		}
	}
	for _, subject := range []string{events.FenceSubject("d1"), events.HeardSubject("d1", "west.n1"), "tidemark.pool.a.b", ""} {
		if _, _, ok := followerOf(subject); ok {
			t.Errorf("%s is taken for a commit position", subject)
		}
	}
}

func say(t *testing.T, r rebuiltStream) (facts []events.Fact) {
	t.Helper()
	for _, m := range r.messages {
		f, err := events.Unmarshal(m.Data)
		if err != nil {
			t.Fatal(err)
		}
		facts = append(facts, f)
	}
	return facts
}

// A directory whose last acquire is unreadable counts as hosted, in the epoch of its mapping, by an instance that is
// gone. So it is fenced before it is reassigned. Fences and followers' commit positions are restored too.
func TestWhatMustNotBeForgotten(t *testing.T) {
	t.Parallel()
	directories := leftWith(t, events.StreamDirectories, 1,
		&events.DirectoryCreated{Directory: "d1", Pool: "vms", Path: "/a"},
		&events.DirectoryMapped{Directory: "d1", Pool: "vms", Node: "n1", Role: events.Master, Epoch: 4},
		&events.DirectoryFenced{Directory: "d1", Pool: "vms", Node: "n1", Epoch: 3},
		&events.DirectoryTracked{Directory: "d2", Pool: "vms", Path: "/b"},
		&events.DirectoryMapped{Directory: "d2", Pool: "vms", Node: "n1", Role: events.Slave, Epoch: 1},
	).directories()
	known := events.Assignment{Operation: "1", Directory: "d2", Node: "n1", Role: events.Slave, Epoch: 1}
	r, err := refillNotifications(leftWith(t, events.StreamNotifications, 1, nil,
		&events.AcquireRequested{Assignment: known}, &events.AcquireAcknowledged{Assignment: known}), directories, 1)
	if err != nil {
		t.Fatal(err)
	}
	said := say(t, r)[3:]
	asked, ok := said[0].(*events.AcquireRequested)
	if len(said) != 2 || !ok || asked.Directory != "d1" || asked.Epoch != 4 || asked.Node != "n1" || asked.Role != events.Master {
		t.Errorf("%+v", said)
	}

	positions := leftWith(t, events.StreamPositions, 5, nil, nil)
	positions.lost = []string{events.PositionSubject("d1", "west.n2"), events.FenceSubject("d1")}
	begin := events.Mark{Position: 77}
	r, err = refillPositions(positions, directories, map[string]string{"west": "w"}, func(*directory) (events.Mark, error) { return begin, nil }, 1)
	if err != nil || r.first != 7 {
		t.Fatalf("from %d on, %v", r.first, err)
	}
	said = say(t, r)
	fence, isFence := said[0].(*events.PositionsFenced)
	follower, isFollower := said[1].(*events.PositionCommitted)
	if len(said) != 2 || !isFence || fence.Epoch != 3 || !isFollower || follower.Mark != begin || follower.Site != "w" || follower.Client != "west.n2" {
		t.Errorf("%+v", said)
	}
}

// What is known of a copy's seat says nothing of the owner's, nor the other way round.
func TestEachSeatIsRestored(t *testing.T) {
	t.Parallel()
	directories := leftWith(t, events.StreamDirectories, 1,
		&events.DirectoryCreated{Directory: "d", Pool: "vms", Path: "/a"},
		&events.DirectoryMapped{Directory: "d", Pool: "vms", Node: "n1", Role: events.Master, Epoch: 1},
		&events.CopyFenced{Directory: "d", Pool: "vms", Node: "n2", Epoch: 2},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n2", Role: events.Slave, Epoch: 3},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n3", Role: events.Slave, Epoch: 4},
	).directories()
	known := events.Assignment{Operation: "1", Directory: "d", Node: "n3", Role: events.Slave, Epoch: 4, Copy: true}
	r, err := refillNotifications(leftWith(t, events.StreamNotifications, 1, nil,
		&events.AcquireRequested{Assignment: known}, &events.AcquireAcknowledged{Assignment: known}), directories, 1)
	if err != nil {
		t.Fatal(err)
	}
	var seats []string
	for _, fact := range say(t, r)[3:] {
		if f, ok := fact.(*events.AcquireRequested); ok {
			seats = append(seats, f.Seat().Token())
		}
	}
	if got := strings.Join(seats, " "); got != "d d@n2" {
		t.Errorf("said again of %q", got)
	}
	if r, err = refillPositions(leftWith(t, events.StreamPositions, 5, nil), directories, nil, nil, 1); err != nil {
		t.Fatal(err)
	}
	said := say(t, r)
	if fence, ok := said[0].(*events.PositionsFenced); len(said) != 1 || !ok || fence.Node != "n2" || fence.Epoch != 2 {
		t.Errorf("%+v", said)
	}
}

// NATS answers "no such message" also when it cannot open the message's block.
func TestBlockThatCannotBeOpenedIsNoDamage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cfg := natsd.Config{Name: "test", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	if err := withPrivateServer(cfg, func(b *bus.Bus) error {
		m, err := message(fillerFact(events.StreamPools))
		return errors.Join(err, b.Refill(t.Context(), events.SiteStreams()[0], 1, []bus.Message{m}))
	}); err != nil {
		t.Fatal(err)
	}
	blocks, _ := filepath.Glob(filepath.Join(cfg.Dir, "jetstream", "*", "streams", events.StreamPools, "msgs", "*.blk"))
	if len(blocks) != 1 {
		t.Fatalf("the blocks are %q", blocks)
	}
	block := blocks[0]
	s, err := natsd.Alone(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	if err := errors.Join(os.Remove(block), os.Symlink(block, block)); err != nil {
		t.Fatal(err)
	}
	runtime.GC() // the server holds its cache of the block weakly
	if damaged, err := Damaged(t.Context(), s, t.TempDir(), cfg.Log); len(damaged) > 0 || !errors.Is(err, syscall.ELOOP) {
		t.Errorf("%v count as damaged: %v", damaged, err)
	}
}
