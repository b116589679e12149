package policy_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/agent"
	"tidemark/internal/cluster/site"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/policy/internal/compactor"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

func ok[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// compacted is a site whose streams are written by the test, which folds them too.
type compacted struct {
	t *testing.T
	*sitetest.Site
	mu   sync.Mutex // held while facts are published
	want *state.State
}

func newCompacted(t *testing.T, at *sitetest.Site) *compacted {
	c := &compacted{t: t, Site: at, want: ok(policy.Read(t.Context(), at.Bus))(t)}
	c.publish(events.StreamPools, &events.PoolCreated{Pool: "vms"})
	c.publish(events.StreamInstances, &events.InstanceAdded{Node: "n9", Service: events.ServiceJournal, Incarnation: "one"})
	c.addDirectories("a", "b")
	return c
}

func (c *compacted) publish(stream string, facts ...events.Fact) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range facts {
		seq, err := c.Bus.Publish(c.t.Context(), stream, f)
		if err != nil {
			c.t.Error(err)
		}
		c.want.Evolve(seq, f)
	}
}

func (c *compacted) addDirectories(ids ...events.DirectoryID) {
	for _, id := range ids {
		a := events.Assignment{Operation: string(id), Directory: id, Node: "n9", Incarnation: "one", Role: events.Master, Epoch: 1}
		c.publish(events.StreamDirectories,
			&events.DirectoryCreated{Directory: id, Pool: "vms", Path: "/" + string(id)},
			&events.DirectoryMapped{Directory: id, Pool: "vms", Node: "n9", Role: events.Master, Epoch: 1})
		c.publish(events.StreamNotifications, &events.AcquireRequested{Assignment: a}, &events.AcquireAcknowledged{Assignment: a})
	}
}

// startEvents publishes the lifecycle events that a notifier would, for the beginnings of snapshots.
func (c *compacted) startEvents() {
	for _, stream := range notifier.EventSources() {
		sitetest.Run(c.t, func(ctx context.Context) error {
			deriver := notifier.NewEventDeriver()
			err := c.Bus.FollowFacts(ctx, stream, func() {}, func(seq uint64, fact events.Fact) (err error) {
				for _, event := range deriver.Derive(stream, seq, fact) {
					if event.What == events.CompactionBegan {
						_, err = c.Bus.Publish(ctx, events.StreamLifecycle, &event)
					}
				}
				return err
			})
			if ctx.Err() != nil {
				return nil //nolint:nilerr // the test has ended
			}
			return err
		})
	}
}

// compactor returns the compactor of a policy service at a node, for which every message makes a snapshot due.
func (c *compacted) compactor(node string, b *bus.Bus, change func(*compactor.Config)) *compactor.Compactor {
	cfg := compactor.Config{
		Bus: b, Node: site.Node{Site: c.Node.Site, Name: node}, Log: c.Log, After: 1,
		Timeouts: sitetest.Timeouts(c.t, policy.DefaultTimeouts()),
	}
	cfg.StateLog = statelog.New(b, bus.FoldConfig{}, cfg.Timeouts)
	if change != nil {
		change(&cfg)
	}
	sitetest.Run(c.t, func(ctx context.Context) error {
		return cfg.StateLog.Follow(ctx, func(*state.State, uint64, events.Fact) {})
	})
	if err := cfg.StateLog.Fold.Known(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	return compactor.New(cfg)
}

func (c *compacted) check(compactor *compactor.Compactor) {
	c.t.Helper()
	if err := compactor.Check(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

// demandState demands that a new reader gets the state of all facts.
func (c *compacted) demandState() {
	c.t.Helper()
	got := ok(policy.Read(c.t.Context(), c.Bus))(c.t)
	got.Compacted = false
	if diff := cmp.Diff(c.want, got, cmpopts.EquateEmpty(), cmp.Exporter(func(reflect.Type) bool { return true })); diff != "" {
		c.t.Fatalf("(-all facts +a new reader):\n%s", diff)
	}
	if self := ok(site.Current(c.t.Context(), c.Bus))(c.t); self != c.Node.Site {
		c.t.Fatalf("the site is %+v, was %+v", self, c.Node.Site)
	}
}

// withSnapshot returns the streams that have a complete snapshot.
func (c *compacted) withSnapshot() []string {
	return slices.DeleteFunc(events.CompactedStreams(), func(stream string) bool {
		return ok(c.Bus.NewestSnapshot(c.t.Context(), stream))(c.t).Sequence == 0
	})
}

// demandCompacted demands snapshots, their purges, and that each record of the identity marks the site as compacted.
func (c *compacted) demandCompacted() {
	c.t.Helper()
	c.demandState()
	for _, stream := range events.CompactedStreams() {
		s, now := ok(c.Bus.NewestSnapshot(c.t.Context(), stream))(c.t), ok(c.Bus.State(c.t.Context(), stream))(c.t)
		if s.Sequence == 0 || now.First < s.End.PurgeBelow {
			c.t.Fatalf("%s is %+v, with the snapshot %+v", stream, now, s.End)
		}
	}
	pools := ok(ok(jetstream.New(c.Bus.Conn()))(c.t).Stream(c.t.Context(), events.StreamPools))(c.t)
	oldest := ok(pools.GetMsg(c.t.Context(), 1, jetstream.WithGetMsgSubject((&events.SiteNumbered{}).Subject())))(c.t)
	if identity := ok(events.Unmarshal(oldest.Data))(c.t).(*events.SiteNumbered); !identity.Compacted {
		c.t.Fatalf("message %d of POOLS is %+v", oldest.Sequence, identity)
	}
}

// failingSyncer lets a service die between storing something and syncing it.
type failingSyncer struct {
	bus.Unsynced
	left atomic.Int64
}

var errDied = errors.New("died")

func (s *failingSyncer) Sync(context.Context, string) error {
	if s.left.Add(-1) < 0 {
		return errDied
	}
	return nil
}

// Each service gets one step further than the one before, on what that one has left.
func TestCompactionSurvivesACrashAtEachStep(t *testing.T) {
	t.Parallel()
	c, syncer := newCompacted(t, sitetest.Start(t, "east")), &failingSyncer{}
	c.startEvents()
	b := ok(bus.Connect(bus.Config{URL: c.Node.URL, Log: c.Log, Syncer: syncer}))(t)
	t.Cleanup(b.Close)
	var cfg compactor.Config
	c.compactor("n1", b, func(c *compactor.Config) { cfg = *c })
	for steps := int64(0); ; steps++ {
		syncer.left.Store(steps)
		err := compactor.New(cfg).Check(t.Context())
		c.demandState()
		if err == nil {
			break
		} else if !errors.Is(err, errDied) {
			t.Fatal(err)
		}
		if done := c.withSnapshot(); len(done) > 0 && !slices.Equal(done, events.CompactedStreams()[:len(done)]) {
			t.Fatalf("out of order: %v", done)
		}
	}
	c.demandCompacted()
}

// raceCompactors runs the checks of several services, and facts beside them, until stop is called.
func (c *compacted) raceCompactors(buses ...*bus.Bus) (stop func()) {
	var running sync.WaitGroup
	var stopped atomic.Bool
	for i, b := range buses {
		compactor := c.compactor(fmt.Sprint("n", i), b, nil)
		running.Go(func() {
			for !stopped.Load() {
				if err := compactor.Check(c.t.Context()); err != nil {
					c.t.Log(err)
				}
			}
		})
	}
	running.Go(func() {
		for i := 0; !stopped.Load(); i++ {
			c.addDirectories(events.DirectoryID(fmt.Sprint("busy", i)))
		}
	})
	stop = sync.OnceFunc(func() { stopped.Store(true); running.Wait() })
	c.t.Cleanup(stop)
	return stop
}

// awaitSnapshot waits for another snapshot of a stream.
func (c *compacted) awaitSnapshot(stream string) {
	c.t.Helper()
	from := ok(c.Bus.State(c.t.Context(), stream))(c.t).Last
	sitetest.Eventually(c.t, stream+" has a new snapshot", func() bool {
		m, _ := c.Bus.Last(c.t.Context(), stream, (&events.StreamSnapshotEnded{Stream: stream}).Subject())
		return m.Sequence > from
	})
}

func TestServicesRaceOnBusyStreams(t *testing.T) {
	t.Parallel()
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.startEvents()
	stop := c.raceCompactors(c.Bus, c.Bus, c.Bus)
	for range 2 {
		c.awaitSnapshot(events.StreamNotifications)
		c.awaitSnapshot(events.StreamDirectories)
	}
	stop()
	c.demandCompacted()
}

func TestCompactionAcrossElections(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sites := sitetest.StartCluster(t, "east", 3)
	c := newCompacted(t, sites[0])
	c.startEvents()
	stop := c.raceCompactors(sites[1].Bus, sites[2].Bus)
	for range 3 {
		for _, stream := range []string{events.StreamNotifications, events.StreamDirectories} {
			_, _ = c.Bus.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN."+stream, nil, time.Second) // one of six may be lost
			c.awaitSnapshot(stream)
		}
	}
	stop()
	c.demandState()
}

func TestSnapshotOfAnotherNodeIsLeftUntilItIsOld(t *testing.T) {
	t.Parallel()
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.startEvents()
	compactor := c.compactor("n1", c.Bus, nil)
	c.publish(events.StreamPools, &events.StreamSnapshotBegun{Stream: events.StreamPools, Node: "n2", At: statelog.Now()})
	if c.check(compactor); len(c.withSnapshot()) > 0 {
		t.Errorf("snapshots of %v", c.withSnapshot())
	}
	c.publish(events.StreamPools, &events.StreamSnapshotBegun{Stream: events.StreamPools, Node: "n2", At: 1})
	c.check(compactor)
	c.demandCompacted()
}

func TestPoolsIsCompactedFirstEvenIfNotDue(t *testing.T) {
	t.Parallel()
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.startEvents()
	c.addDirectories("c", "d", "e")
	c.check(c.compactor("n1", c.Bus, func(cfg *compactor.Config) { cfg.After = 10 }))
	if done := c.withSnapshot(); !slices.Equal(done, []string{events.StreamPools, events.StreamDirectories, events.StreamNotifications}) {
		t.Errorf("snapshots of %v", done)
	}
}

// Releases up to 0.6.0 have left a gap before each snapshot.
func TestCompactionContinuesAfterABarrier(t *testing.T) {
	t.Parallel()
	const stream = events.StreamDirectories
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.startEvents()
	gap := &events.BarrierRaised{Stream: stream, Gap: true}
	c.publish(stream, &events.BarrierRaised{Stream: stream}, gap)
	compactor := c.compactor("n1", c.Bus, nil)
	c.check(compactor)
	first := ok(c.Bus.NewestSnapshot(t.Context(), stream))(t)
	if err := c.Bus.Purge(t.Context(), stream, gap.Subject(), first.End.Begun); err != nil {
		t.Fatal(err)
	}
	c.addDirectories("c", "d", "e", "f")
	c.check(compactor)
	c.demandCompacted()
	if second := ok(c.Bus.NewestSnapshot(t.Context(), stream))(t); second.Sequence == first.Sequence {
		t.Error("there is no second snapshot")
	}
}

// fill limits a stream, and adds messages until it refuses even a small one.
func (c *compacted) fill(stream string, limit int64, subject string) {
	js := ok(jetstream.New(c.Bus.Conn()))(c.t)
	cfg := ok(js.Stream(c.t.Context(), stream))(c.t).CachedInfo().Config
	cfg.MaxBytes = limit
	ok(js.UpdateStream(c.t.Context(), cfg))(c.t)
	for size := 256 << 10; size > 0; {
		if _, err := js.Publish(c.t.Context(), subject, make([]byte, size)); err != nil {
			size /= 2
		}
	}
}

func TestFullStreamRecovers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const stream, limit = events.StreamNotifications, 20 << 20
	c := newCompacted(t, sitetest.Start(t, "east"))
	durable := ok(c.Bus.OpenDurable(t.Context(), stream, bus.DurableConfig{Name: "idle", FromStart: true, Wait: time.Hour}))(t)
	ok(durable.Next(t.Context()))(t) // an operator's reader that hangs
	c.fill(stream, limit, "tidemark.notify.n9")
	withoutNotifier := c.compactor("n1", c.Bus, func(cfg *compactor.Config) { cfg.Timeouts.Events = time.Millisecond })
	err, full := withoutNotifier.Check(t.Context()), withoutNotifier.Full()
	if fault.CodeOf(err) != fault.NotReady || len(full) != 1 {
		t.Fatalf("%+v: %v", full, err)
	}
	if s := full[0]; s.Stream != stream || s.MaxBytes != limit || s.Code != string(fault.NotReady) {
		t.Fatalf("full is %+v", s)
	}
	if done := c.withSnapshot(); !slices.Equal(done, []string{events.StreamPools}) { // only it needs no notifier
		t.Fatalf("snapshots of %v", done)
	}
	c.addDirectories("meanwhile") // the limit is raised

	c.startEvents()
	compactor := c.compactor("n1", c.Bus, nil)
	c.check(compactor)
	c.demandCompacted()
	if now := ok(c.Bus.State(t.Context(), stream))(t); now.Bytes > bus.PurgeSlack+1<<20 || now.MaxBytes != limit || compactor.Full() != nil {
		t.Errorf("afterwards %+v, %+v", now, compactor.Full())
	}
}

func TestChainOfPoolsContinuesAcrossSnapshots(t *testing.T) {
	t.Parallel()
	c := newCompacted(t, sitetest.Start(t, "east"))
	c.startEvents()
	var mu sync.Mutex
	chains := []events.MessageChain{{}} // by sequence
	all := ok(c.Bus.Conn().Subscribe(events.PoolsSubject, func(m *nats.Msg) {
		mu.Lock()
		defer mu.Unlock()
		if last := m.Header.Get(jetstream.ExpectedLastSeqHeader); last != "" && last != strconv.Itoa(len(chains)-1) {
			return // the stream refuses it, as when the compactor's state lags
		}
		chains = append(chains, chains[len(chains)-1].Extend(m.Data))
	}))(t)
	defer all.Unsubscribe()
	mu.Lock()
	err := c.Bus.ReadTo(t.Context(), events.StreamPools, 1, 2, func(m bus.Message) error {
		chains = append(chains, chains[len(chains)-1].Extend(m.Data))
		return nil
	})
	if mu.Unlock(); err != nil {
		t.Fatal(err)
	}
	compactor := c.compactor("n1", c.Bus, nil)
	for range 2 {
		c.check(compactor)
		c.publish(events.StreamPools, slices.Repeat([]events.Fact{&events.MirrorEnabled{Pool: "vms"}}, 5)...)
	}
	end := ok(c.Bus.NewestSnapshot(t.Context(), events.StreamPools))(t).End
	sitetest.Eventually(t, "the second snapshot has the chain of all before it", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return end.Facts == 3 && uint64(len(chains)) > end.Begun && slices.Equal(chains[end.Begun-1][:], end.Chain)
	})
}

// aging is a site of one node with the real policy service, notifier and agent.
type aging struct {
	*world
	after  uint64
	starts int
	stop   func()
}

func newAging(t *testing.T, after uint64) *aging {
	a := &aging{world: newUncheckedWorld(t, "east", testLog(t, "east")), after: after, stop: func() {}}
	noImages := api.ImageList.Handle("*", func(context.Context, api.Nothing) ([]api.Image, error) { return nil, nil })
	t.Cleanup(ok(rpc.Serve(t.Context(), a.bus.Conn(), a.log, noImages))(t))
	a.restart()
	call(a.world, api.PoolCreate, api.Pool{Pool: "vms"})
	return a
}

// restart starts all services again, and returns how long it took until every directory was served.
func (a *aging) restart() time.Duration {
	a.stop()
	a.starts++
	b, began, node := a.connect(), time.Now(), a.node
	node.Incarnation = fmt.Sprintf("%016x", a.starts)
	timeouts := sitetest.Timeouts(a.t, policy.DefaultTimeouts())
	if a.after > 0 {
		timeouts.Compact = 10 * time.Millisecond
	}
	p := policy.New(policy.Deps{Bus: b, Node: node, Log: a.log, Timeouts: timeouts, CompactAfter: a.after})
	n := notifier.New(notifier.Deps{Bus: b, Node: node, Log: a.log, Timeouts: sitetest.Timeouts(a.t, notifier.DefaultTimeouts())})
	stopPolicy, stopNotifier := a.run("policy", p.Run), a.run("notifier", n.Run)
	a.ready("policy", p.Ready())
	a.ready("notifier", n.Ready())
	stopAgent := a.run("agent", func(ctx context.Context) error {
		return agent.Run(ctx, b, node, events.ServiceJournal, newFakeHolder(), a.log)
	})
	a.stop = func() {
		stopPolicy()
		stopAgent()
		go func() { stopNotifier(); b.Close() }() // it waits a second for an event in flight; the test's cleanup waits for it
	}
	a.eventually("the node has joined", func() bool {
		return slices.ContainsFunc(call(a.world, api.SiteInfo, api.Nothing{}).Instances, func(i api.Instance) bool { return i.Incarnation == node.Incarnation })
	})
	a.awaitServed()
	took := time.Since(began)
	a.eventually("a snapshot that was begun has ended", func() bool { // as in a run of a few seconds
		return !slices.ContainsFunc(events.CompactedStreams(), func(stream string) bool {
			begun, _ := a.bus.Last(a.t.Context(), stream, (&events.StreamSnapshotBegun{Stream: stream}).Subject())
			ended, _ := a.bus.Last(a.t.Context(), stream, (&events.StreamSnapshotEnded{Stream: stream}).Subject())
			return begun.Sequence > ended.Sequence
		})
	})
	return took
}

func (a *aging) awaitServed() {
	a.eventually("all directories are served", func() bool { return len(call(a.world, api.DirectorySummary, api.Nothing{}).Unusual) == 0 })
}

// each sends the requests for the directories with n numbers, several at a time.
func (a *aging) each(from, n int, subjects ...api.Declaration) {
	var senders sync.WaitGroup
	var next atomic.Int64
	for range 32 {
		senders.Go(func() {
			for i := next.Add(1); i <= int64(n) && !a.t.Failed(); i = next.Add(1) {
				for _, subject := range subjects {
					ctx, cancel := context.WithTimeout(a.t.Context(), waitTimeout)
					if _, err := api.Retyped[any, any](subject).Call(ctx, api.ToSite(a.bus.Conn()), dir("vms", fmt.Sprint("/d", int64(from)+i))); err != nil {
						a.t.Errorf("%s: %v", subject, err)
					}
					cancel()
				}
			}
		})
	}
	if senders.Wait(); a.t.Failed() {
		a.t.FailNow()
	}
	a.awaitServed()
}

// load returns the bytes of the control streams, and how many facts a start reads from them.
func (a *aging) load() (bytes uint64, facts int) {
	for _, stream := range events.CompactedStreams() {
		bytes += ok(a.bus.State(a.t.Context(), stream))(a.t).Bytes
		err := a.bus.ReadFacts(a.t.Context(), stream, func(seq uint64, fact events.Fact) {
			for range events.Expand(seq, fact) {
				facts++
			}
		})
		if err != nil {
			a.t.Fatal(err)
		}
	}
	return bytes, facts
}

func TestAgingSiteStaysSmall(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const directories, removed = 10, 800
	a := newAging(t, 100)
	a.each(0, directories, api.DirectoryCreate)
	for i := range 4 {
		a.each(directories+i*removed/4, removed/4, api.DirectoryCreate, api.DirectoryRemove)
		a.restart()
	}
	a.eventually("the removed directories have left the state", func() bool {
		a.restart() // adds the messages that make the next snapshots due
		st := ok(policy.Read(t.Context(), a.bus))(t)
		return len(st.Directories) == directories && len(st.Forgotten) < removed-100 && len(st.Assignments) < removed-100
	})
	counts := map[events.Lifecycle]int{}
	a.eventually("each directory has its events once", func() bool {
		clear(counts)
		for _, f := range a.facts(events.StreamLifecycle) {
			counts[f.(*events.LifecycleNoted).What]++
		}
		return counts[events.Created] == directories+removed && counts[events.Removed] == removed && counts[events.Released] == removed
	})
}

// TestAgingNumbers shows the control streams and the time to start, over 1,000 starts and over 100,000 directories that
// are created and removed. TIDEMARK_NUMBERS is the number of directories that stay.
func TestAgingNumbers(t *testing.T) {
	directories, _ := strconv.Atoi(os.Getenv("TIDEMARK_NUMBERS"))
	if directories == 0 {
		t.Skip("set TIDEMARK_NUMBERS")
	}
	for name, step := range map[string]func(a *aging, i int) string{
		"starts": func(a *aging, i int) string {
			for range 95 { // and those that are measured
				a.restart()
			}
			return fmt.Sprint(100*(i+1), " starts")
		},
		"removals": func(a *aging, i int) string {
			a.each(directories+10_000*i, 10_000, api.DirectoryCreate, api.DirectoryRemove)
			return fmt.Sprint(10_000*(i+1), " removed")
		},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAging(t, 0)
			a.each(0, directories, api.DirectoryCreate)
			measure := func(age string) {
				var took []time.Duration
				for range 5 {
					took = append(took, a.restart())
				}
				slices.Sort(took)
				bytes, facts := a.load()
				t.Logf("%16s: %5.1f MiB, a start reads %6d facts and takes %s", age, float64(bytes)/(1<<20), facts, took[2].Round(time.Millisecond))
			}
			measure("new")
			for i := range 10 {
				measure(step(a, i))
			}
		})
	}
}
