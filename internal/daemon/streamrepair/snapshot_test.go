package streamrepair

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func created(id events.DirectoryID) *events.DirectoryCreated {
	return &events.DirectoryCreated{Directory: id, Pool: "vms", Path: "/" + string(id)}
}

func TestPartsAndMessagesSupplyEachOther(t *testing.T) {
	t.Parallel()
	const stream = events.StreamDirectories
	part := func(number int, seq uint64, f events.Fact) events.Fact {
		return &events.StreamSnapshotPart{Stream: stream, Begun: 7, Number: number, Facts: []events.KeptFact{{Sequence: seq, Data: must(events.Marshal(f))(t)}}}
	}
	rem := leftWith(t, stream, 2,
		created("both"), created("message"), nil, &events.BarrierRaised{Stream: stream}, nil, // the gap
		&events.StreamSnapshotBegun{Stream: stream}, part(0, 1, created("purged")), part(1, 2, created("both")), nil, // 7 to 10
		&events.DirectoryMapped{Directory: "both", Node: "n2", Epoch: 5}, part(3, 4, created("part")),
		part(4, 0, &events.DirectoryRestated{Directory: "both", Owner: events.SeatRecord{Node: "n1", Epoch: 4, Fenced: 3}}))
	for range 2 { // the rebuilt stream can be rebuilt again
		rem.unpack()
		var got []string
		for _, d := range existing(rem.directories()) {
			got = append(got, fmt.Sprint(d.id, " ", d.owner.node, " ", d.owner.epoch, " ", d.owner.fenced))
		}
		if want := []string{"both n2 5 3", "message  0 0", "part  0 0", "purged  0 0"}; !slices.Equal(got, want) || len(rem.messages) != 6 {
			t.Fatalf("%d facts give %q, want %q", len(rem.messages), got, want)
		}
		r := must(rem.refill())(t)
		rem = remnant{Stream: r.Stream, messages: r.messages, last: r.first + uint64(len(r.messages)) - 1}
	}
}

// compactedStore returns the data folder of a site whose control streams hold snapshots of some facts.
func compactedStore(t *testing.T, facts map[string][]events.Fact) (cfg natsd.Config, data string) {
	t.Helper()
	data = t.TempDir()
	cfg = natsd.Config{Name: "test", Dir: site.Node{Data: data}.NATSDir(), Log: slog.New(slog.DiscardHandler)}
	if err := vfs.OS().MkdirAll(cfg.Dir); err != nil {
		t.Fatal(err)
	}
	withBus(t, cfg, func(b *bus.Bus) (err error) {
		for _, stream := range events.CompactedStreams() {
			var later []events.Fact
			if stream == events.StreamPools {
				later = append(later, &events.SiteNumbered{Site: "us", Name: "east", Number: 7, Compacted: true})
			}
			r := must(leftWith(t, stream, 100, facts[stream]...).refillCompacted(later))(t)
			err = errors.Join(err, b.Refill(t.Context(), r.Stream, r.first, r.messages))
		}
		return errors.Join(err, b.EnsureStreams(t.Context(), events.SiteStreams()))
	})
	return cfg, data
}

func withBus(t *testing.T, cfg natsd.Config, f func(*bus.Bus) error) {
	t.Helper()
	if err := withPrivateServer(cfg, f); err != nil {
		t.Fatal(err)
	}
}

func demandDamaged(t *testing.T, cfg natsd.Config, data string, want ...string) {
	t.Helper()
	s := must(natsd.Alone(cfg))(t)
	defer s.Stop()
	if got, err := Damaged(t.Context(), s, data, cfg.Log); err != nil || !slices.Equal(got, want) {
		t.Fatalf("damaged: %q, want %q: %v", got, want, err)
	}
}

func TestCompactedStreamIsRebuiltWithASnapshot(t *testing.T) {
	t.Parallel()
	const stream = events.StreamDirectories
	cfg, data := compactedStore(t, map[string][]events.Fact{
		events.StreamPools: {&events.PoolCreated{Pool: "vms"}}, stream: {created("covered")},
	})
	demandDamaged(t, cfg, data)
	withBus(t, cfg, func(b *bus.Bus) error {
		must(b.Publish(t.Context(), stream, created("lost")))(t)
		return b.Purge(t.Context(), stream, created("lost").Subject(), must(b.Publish(t.Context(), stream, created("later")))(t))
	})
	demandDamaged(t, cfg, data, stream)
	if err := must(PlanRepair(t.Context(), cfg, data))(t).Execute(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	demandDamaged(t, cfg, data)
	withBus(t, cfg, func(b *bus.Bus) error {
		var got []events.DirectoryID
		err := b.ReadFacts(t.Context(), stream, func(seq uint64, fact events.Fact) {
			for _, fact := range events.Expand(seq, fact) {
				if f, ok := fact.(*events.DirectoryCreated); ok {
					got = append(got, f.Directory)
				}
			}
		})
		if want := []events.DirectoryID{"covered", "later"}; !slices.Equal(got, want) {
			t.Errorf("a reader finds %q, want %q", got, want)
		}
		return err
	})
}

// A snapshot drops a removed directory, whose copy may turn up later.
func TestUnknownCopyShowsALossOnlyWithItsJournal(t *testing.T) {
	t.Parallel()
	cfg, data := compactedStore(t, nil)
	id, name := events.DirectoryID("0123456789abcdef"), events.DirectoryName{Pool: "vms", Path: "/a"}
	copied := must(store.Create(vfs.OS(), site.Node{Data: data}.ReplicaDir(id), store.Identity{Directory: id, Name: name, History: string(id)}))(t)
	if err := copied.Close(); err != nil {
		t.Fatal(err)
	}
	demandDamaged(t, cfg, data)
	withBus(t, cfg, func(b *bus.Bus) error {
		return b.EnsureStreams(t.Context(), []events.Stream{{Name: events.JournalStream(name, id), Subjects: []string{events.TagSubject("east", id)}}})
	})
	demandDamaged(t, cfg, data, events.StreamDirectories)
}

func TestRecordOfRequestsIsEvidence(t *testing.T) {
	t.Parallel()
	host := func(node string, epoch uint64) events.HostRecord {
		return events.HostRecord{Assignment: events.Assignment{Directory: "d", Node: node, Epoch: epoch}, Acquired: true}
	}
	record := &events.AssignmentsRestated{
		Directory: "d", Pool: "vms", Path: "/drill", ClonedFrom: &events.Source{Drill: true},
		Owner: events.OccupancyRecord{Hosts: []events.HostRecord{host("owner", 5), host("former", 2)}},
	}
	s := &survey{
		streams:  map[string]remnant{events.StreamNotifications: leftWith(t, events.StreamNotifications, 1, record)},
		evidence: map[events.DirectoryID]*evidence{},
	}
	s.scanStreams()
	if e := s.evidenceFor("d"); e.node != "owner" || e.epoch != 5 || e.name.Path != "/drill" || e.clonedFrom == nil {
		t.Errorf("%+v", e)
	}
}
