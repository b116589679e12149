package bus_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

const poolStream = events.StreamPools

func poolFact(name string) events.Fact { return &events.PoolCreated{Pool: name, At: 1} }

func directoryFact(name string) events.Fact {
	return &events.DirectoryForgotten{Directory: "d", Pool: name}
}

// foldSite starts a server with the streams of a site, and a pool for each word of pools.
func foldSite(t *testing.T, pools string) *bus.Bus {
	t.Helper()
	b := connect(t, bus.Config{URL: start(t, t.TempDir(), "127.0.0.1:0").URL()})
	control(t, b)
	addPools(t, b, pools)
	return b
}

// addPools publishes a pool for each word, and for "?" a message that is no fact.
func addPools(t *testing.T, b *bus.Bus, pools string) {
	t.Helper()
	for name := range strings.FieldsSeq(pools) {
		var err error
		if name == "?" {
			_, err = b.Conn().RequestWithContext(within(t), poolFact("p").Subject(), []byte(name))
		} else {
			_, err = b.Publish(within(t), poolStream, poolFact(name))
		}
		if err != nil {
			t.Error(err)
		}
	}
}

// names is a fold whose state is the names in its facts. It is the fold's lock and log as well.
type names struct {
	*bus.Fold
	t         *testing.T
	firstLock func() // runs before the fold takes its lock for the first time
	logged    atomic.Int64

	mu  sync.Mutex
	all []string
}

func newNames(t *testing.T, b *bus.Bus, cfg bus.FoldConfig) *names {
	n := &names{t: t, firstLock: func() {}}
	cfg.Pause, cfg.Log = time.Millisecond, slog.New(slog.NewTextHandler(n, nil))
	n.Fold = bus.NewFold(b, n, cfg)
	return n
}

func (n *names) Lock()   { n.firstLock(); n.mu.Lock() }
func (n *names) Unlock() { n.mu.Unlock() }

func (n *names) Write(line []byte) (int, error) {
	n.logged.Add(1)
	return len(line), nil
}

func (n *names) evolve(_ uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.PoolCreated:
		n.all = append(n.all, f.Pool)
	case *events.DirectoryForgotten:
		n.all = append(n.all, f.Pool)
	case *events.PositionCommitted:
		n.all = append(n.all, f.Client)
	}
}

// follow starts the fold. ended waits for its result; stop ends it first.
func (n *names) follow(sources ...bus.Source) (ended, stop func() error) {
	for i := range sources {
		sources[i].Evolve = n.evolve
	}
	ctx, cancel := context.WithCancel(within(n.t))
	result := make(chan error, 1)
	go func() { result <- n.Follow(ctx, sources...) }()
	ended = sync.OnceValue(func() error { return <-result })
	stop = func() error { cancel(); return ended() }
	n.t.Cleanup(func() { _ = stop() })
	return ended, stop
}

// state is called under the lock.
func (n *names) state() string { return strings.Join(n.all, " ") }

// holds demands a state right after a call that returned err.
func (n *names) holds(err error, want string) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil || n.state() != want {
		n.t.Fatalf("the state is %q, want %q: %v", n.state(), want, err)
	}
}

// reaches waits for as many names as want has, and demands them.
func (n *names) reaches(stream, want string) {
	n.t.Helper()
	n.holds(n.Await(within(n.t), stream, func() bool { return len(n.all) >= len(strings.Fields(want)) }), want)
}

// briefly is for a call that must not succeed, however long it is given.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestFoldStarts(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		source     bus.Source
		held, want string
	}{
		"empty":            {bus.Source{}, "", ""},
		"whole":            {bus.Source{}, "a b c", "a b c"},
		"from":             {bus.Source{From: 2}, "a b c", "b c"},
		"from the end":     {bus.Source{From: 4}, "a b c", ""},
		"tail":             {bus.Source{Tail: 2}, "a b c", "b c"},
		"tail, too little": {bus.Source{Tail: 5}, "a b c", "a b c"},
	} {
		t.Run(name, func(t *testing.T) {
			b, ctx := foldSite(t, c.held), within(t)
			n := newNames(t, b, bus.FoldConfig{})
			c.source.Stream = poolStream
			_, stop := n.follow(c.source)
			err := n.Known(ctx)
			if c.source.From > 0 {
				err = errors.Join(err, n.CatchUp(ctx, poolStream))
			}
			n.holds(err, c.want)
			addPools(t, b, "z")
			n.holds(n.CatchUp(ctx, poolStream), strings.TrimSpace(c.want+" z"))
			if err := stop(); err != nil {
				t.Errorf("the end of the context: %v", err)
			}
		})
	}
}

// TestFoldPassesOverWhatIsUnreadable also blocks the reader at the last message, to see which calls wait for it.
func TestFoldPassesOverWhatIsUnreadable(t *testing.T) {
	t.Parallel()
	b, ctx := foldSite(t, "a ? b ?"), within(t)
	for quiet, lines := range map[bool]int64{false: 2, true: 0} {
		var n *names
		unreadable := 0
		n = newNames(t, b, bus.FoldConfig{Quiet: quiet, OnUnreadable: func() {
			if unreadable++; unreadable == 2 && (n.Known(briefly(t)) == nil || n.CatchUp(briefly(t), events.StreamDirectories, poolStream) == nil) {
				t.Error("the last message is not waited for")
			}
		}})
		n.follow(bus.Source{Stream: events.StreamDirectories}, bus.Source{Stream: poolStream})
		n.holds(errors.Join(n.Known(ctx), n.CatchUp(ctx, poolStream)), "a b")
		if unreadable != 2 || n.logged.Load() != lines {
			t.Errorf("quiet %v: %d counted, %d logged", quiet, unreadable, n.logged.Load())
		}
	}
}

func TestFoldWakes(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "")
	n := newNames(t, b, bus.FoldConfig{})
	n.follow(bus.Source{Stream: poolStream}, bus.Source{Stream: events.StreamDirectories})
	n.holds(n.Known(within(t)), "")
	wakes := func(change func(), want [3]bool) {
		t.Helper()
		all, pools, directories := n.Changed(bus.AnyStream), n.Changed(poolStream), n.Changed(events.StreamDirectories)
		change()
		if got := [3]bool{isClosed(all), isClosed(pools), isClosed(directories)}; got != want {
			t.Errorf("woken for any stream, pools, directories: %v, want %v", got, want)
		}
	}
	wakes(func() { addPools(t, b, "a"); n.reaches(poolStream, "a") }, [3]bool{true, true, false})
	wakes(func() { n.Update(func() { n.all = nil }) }, [3]bool{true, false, false})
	// Each look causes the next change, so Await has to be woken.
	n.holds(n.Await(within(t), bus.AnyStream, func() bool {
		if len(n.all) < 2 {
			addPools(t, b, "b")
		}
		return len(n.all) == 2
	}), "b b")
	if err := n.Await(briefly(t), poolStream, func() bool { return false }); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("waiting in vain: %v", err)
	}
}

func TestFoldOfTheNewest(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "")
	commit := func(directory events.DirectoryID, clients string) {
		for client := range strings.FieldsSeq(clients) {
			if _, err := b.Publish(within(t), events.StreamPositions, &events.PositionCommitted{Directory: directory, Client: client}); err != nil {
				t.Fatal(err)
			}
		}
	}
	commit("d", "a b a")
	commit("other", "x")
	n := newNames(t, b, bus.FoldConfig{})
	n.follow(bus.Source{Stream: events.StreamPositions, Newest: "tidemark.position.d.*"})
	n.holds(n.Known(within(t)), "b a")
	commit("other", "y")
	commit("d", "b")
	n.reaches(events.StreamPositions, "b a b")
}

// TestFoldMeetsAGap trims the stream after the reader has looked up its start, and before it reads.
func TestFoldMeetsAGap(t *testing.T) {
	t.Parallel()
	for name, recovery := range map[string]bus.Recovery{"resume": bus.Resume, "skip": bus.Skip, "abort": bus.Abort} {
		t.Run(name, func(t *testing.T) {
			b := foldSite(t, "a b c d")
			l, err := b.ExistingLog(within(t), poolStream)
			if err != nil {
				t.Fatal(err)
			}
			trimmed := make(chan error, 1)
			n := newNames(t, b, bus.FoldConfig{Recovery: recovery})
			n.firstLock = sync.OnceFunc(func() { trimmed <- l.Trim(within(t), 3) })
			ended, _ := n.follow(bus.Source{Stream: poolStream})
			if err := <-trimmed; err != nil {
				t.Fatal(err)
			}
			if recovery == bus.Skip {
				n.holds(n.Known(within(t)), "c d")
			} else if err := ended(); !errors.Is(err, bus.ErrGap) {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

// TestFoldMissesItsStream: a failure that is no gap, and lasts until the stream is made.
func TestFoldMissesItsStream(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		recovery bus.Recovery
		source   bus.Source
		goesOn   bool
	}{
		"resume":                {bus.Resume, bus.Source{From: 1}, true},
		"resume, newest":        {bus.Resume, bus.Source{Newest: events.PoolsSubject}, true},
		"resume, unknown start": {bus.Resume, bus.Source{}, false},
		"skip":                  {bus.Skip, bus.Source{}, true},
		"abort":                 {bus.Abort, bus.Source{From: 1}, false},
	} {
		t.Run(name, func(t *testing.T) {
			b := inProcess(t, start(t, t.TempDir(), "127.0.0.1:0"))
			n := newNames(t, b, bus.FoldConfig{Recovery: c.recovery})
			c.source.Stream = poolStream
			ended, _ := n.follow(c.source)
			if !c.goesOn {
				if err := ended(); !errors.Is(err, bus.ErrNotFound) {
					t.Errorf("ended with %v", err)
				}
				return
			}
			await(t, func() bool { return n.logged.Load() > 0 })
			control(t, b)
			addPools(t, b, "a")
			n.reaches(poolStream, "a")
		})
	}
}

// TestFoldNeverGoesBack: no sequence is folded twice, not even that of a stream made again.
func TestFoldNeverGoesBack(t *testing.T) {
	t.Parallel()
	for name, recovery := range map[string]bus.Recovery{"resume": bus.Resume, "skip": bus.Skip} {
		t.Run(name, func(t *testing.T) {
			b := foldSite(t, "a b")
			n := newNames(t, b, bus.FoldConfig{Recovery: recovery})
			n.follow(bus.Source{Stream: poolStream})
			n.holds(n.Known(within(t)), "a b")
			if err := b.RemoveLog(within(t), poolStream); err != nil {
				t.Fatal(err)
			}
			await(t, func() bool { return n.logged.Load() > 0 })
			control(t, b)
			addPools(t, b, "x y z")
			n.reaches(poolStream, "a b z")
		})
	}
}

func TestFoldIsToldOfARollback(t *testing.T) {
	t.Parallel()
	b, ctx := foldSite(t, "a b"), within(t)
	n := newNames(t, b, bus.FoldConfig{Recovery: bus.Abort})
	_, stop := n.follow(bus.Source{Stream: poolStream})
	n.holds(errors.Join(n.Known(ctx), n.CatchUp(ctx, poolStream), stop()), "a b")
	control(t, b)
	addPools(t, b, "a")
	_, commit := n.Commit(ctx, poolStream, func() (events.Fact, error) { return poolFact("c"), nil })
	for call, err := range map[string]error{
		"CatchUp": n.CatchUp(ctx, poolStream), "Commit": commit, "CommitAll": n.CommitAll(ctx, oneBatch(func(int, error) {})),
	} {
		if !errors.Is(err, bus.ErrRolledBack) {
			t.Errorf("%s: %v", call, err)
		}
	}
}
