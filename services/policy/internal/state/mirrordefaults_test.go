package state

import (
	"fmt"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func (s *script) setDefaults(path string, r api.MirrorSettings) error {
	r.Pool, r.Path = "p", path
	f, err := s.state.SetMirrorDefaults(s.state.Pools["p"], r, s.now)
	if err == nil {
		s.fold(f)
	}
	return err
}

// compacted returns a script that begins with a snapshot of this one's facts.
func (s *script) compacted(stream string) *script {
	c, next := NewCompaction(stream), newScript(s.t)
	for i, f := range s.facts {
		data, err := events.Marshal(f)
		if err != nil {
			s.t.Fatal(err)
		}
		c.Add(uint64(i+1), data)
	}
	kept, err := c.Facts()
	if err != nil {
		s.t.Fatal(err)
	}
	for _, k := range kept {
		f, err := events.Unmarshal(k.Data)
		if err != nil {
			s.t.Fatal(err)
		}
		next.fold(f)
	}
	return next
}

func TestDefaultsOfNestedTrees(t *testing.T) {
	s := newScript(t)
	s.fold(&events.PoolCreated{Pool: "p"})
	set := func(path string, r api.MirrorSettings) {
		if err := s.setDefaults(path, r); err != nil {
			t.Fatal(err)
		}
	}
	demand := func(path string, source *events.Source, want Settings) {
		t.Helper()
		for _, st := range []*State{s.state, s.compacted(events.StreamPools).state} {
			if got := initialSettings(st.MirrorDefaultsFor(events.DirectoryName{Pool: "p", Path: path}, source)); got != want {
				t.Errorf("%s gets %+v, want %+v", path, got, want)
			}
		}
	}
	set("/", api.MirrorSettings{AutoResync: new(true), Retain: new(time.Hour)})
	set("/a", api.MirrorSettings{AutoResync: new(false), Retain: new(time.Duration(0)), Delay: new(time.Minute)})
	set("/", api.MirrorSettings{Limit: new(uint64(7))})
	outer := Settings{AutoResync: true, Retain: time.Hour, SyncRate: 7}
	demand("/", nil, outer)
	demand("/ab", &events.Source{}, outer)
	demand("/ab", &events.Source{Drill: true}, Settings{})
	demand("/a", nil, Settings{Delay: time.Minute, SyncRate: 7})

	set("/", api.MirrorSettings{AutoResync: new(true)})
	demand("/a/b", nil, Settings{Delay: time.Minute, SyncRate: 7, AutoResync: true})
	if kept := s.compacted(events.StreamPools).facts; len(kept) != 2 {
		t.Errorf("the snapshot has %d facts", len(kept))
	}

	s.fold(&events.PoolRemoved{Pool: "p"}, &events.PoolCreated{Pool: "p"})
	demand("/a", nil, Settings{})
}

func TestADirectoryGetsItsDefaultsOnce(t *testing.T) {
	s := newScript(t)
	s.fold(&events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/d", MirrorDefaults: &events.MirrorDefaults{AutoResync: new(true)}})
	s = s.compacted(events.StreamDirectories) // policy has died before its next decision
	fact := s.step("apply the default")
	if f, ok := fact.(*events.DirectoryConfigured); !ok || !f.AutoResync {
		t.Fatalf("%+v", fact)
	}
	if _, ok := DirectoryOf(fact); !ok {
		t.Error("the controller would not go on to map the directory")
	}
	s.step("no node")

	s.fold(Settings{}.Fact(s.state.Directories["d"], s.now))
	s = s.compacted(events.StreamDirectories)
	s.step("no node")
	if s.state.Directories["d"].Settings.AutoResync {
		t.Error("the default is back")
	}
}

func TestRefusedDefaults(t *testing.T) {
	s, r := newScript(t), api.MirrorSettings{AutoResync: new(true)}
	s.fold(&events.PoolCreated{Pool: "p"})
	for i := range defaultTreesMax + 1 {
		if err := s.setDefaults(fmt.Sprint("/", i), r); (err == nil) != (i < defaultTreesMax) {
			t.Fatalf("tree %d: %v", i, err)
		}
	}
	if err := s.setDefaults("/0", api.MirrorSettings{Paused: new(true)}); fault.CodeOf(err) != fault.Usage {
		t.Errorf("paused: %v", err)
	}
}
