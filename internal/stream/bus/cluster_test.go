package bus_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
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

func rawJetStream(t *testing.T, s *sitetest.Site) jetstream.JetStream {
	t.Helper()
	return must(jetstream.New(s.Bus.Conn()))(t)
}

// rawInfo is a stream's state as the first server to answer has it; nil if none does.
func rawInfo(t *testing.T, at *sitetest.Site, stream string) *jetstream.StreamInfo {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	s, err := rawJetStream(t, at).Stream(ctx, stream)
	if err != nil {
		return nil
	}
	return s.CachedInfo()
}

// lead makes a node the leader of streams.
func lead(t *testing.T, s *sitetest.Site, streams ...string) {
	t.Helper()
	for _, stream := range streams {
		sitetest.Eventually(t, s.Node.Name+" leads "+stream, func() bool {
			info := rawInfo(t, s, stream)
			if info == nil || info.Cluster.Leader == "" {
				return false
			}
			if info.Cluster.Leader != s.Node.Name {
				request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, s.Node.Name)
				_, _ = s.Bus.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN."+stream, request, time.Second) // seen next time
			}
			return info.Cluster.Leader == s.Node.Name
		})
	}
}

// TestClusterConforms: a cluster keeps the promises of a single server.
func TestClusterConforms(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sites := sitetest.StartCluster(t, "east", 3)
	conform(t, sites[1].Bus)
	t.Run("much", func(t *testing.T) { readsMuch(t, sites) })
	t.Run("replicate", func(t *testing.T) { replicate(t, sites) })
	t.Run("trim of a log that was replaced", func(t *testing.T) {
		old, subject := newLog(t, sites[0].Bus, 0)
		refusal := errors.New("not mine any more")
		if err := sites[0].Bus.RemoveLogWhile(within(t), old.Name(), func(context.Context) error { return refusal }); !errors.Is(err, refusal) {
			t.Errorf("removed without leave: %v", err)
		}
		fill(t, old, subject, 1, 3)
		if err := sites[1].Bus.RemoveLog(within(t), old.Name()); err != nil {
			t.Fatal(err)
		}
		l := must(sites[1].Bus.OpenLog(within(t), events.Stream{Name: old.Name(), Subjects: []string{subject}}))(t)
		fill(t, l, subject, 1, 3)
		if err := old.Trim(within(t), 3); !errors.Is(err, bus.ErrNotFound) || must(l.State(within(t)))(t).First != 1 {
			t.Errorf("its successor was trimmed: %v", err)
		}
	})
	t.Run("full disk", func(t *testing.T) {
		b := connect(t, bus.Config{URL: sites[0].Node.URL, Replicas: 3, Space: fullDisk{}})
		if _, err := b.Publish(within(t), poolStream, poolFact("said")); err != nil {
			t.Error(err)
		}
	})
	t.Run("NATS is poisoned by an expected id", func(t *testing.T) { poisoned(t, sites[0]) })
}

type fullDisk struct{ *diskspace.Disks }

func (fullDisk) CheckLog(diskspace.Use) error { return &diskspace.FullError{Where: "here"} }

// readsMuch: more than one delivery gives, to a guest too, and without a consumer that the cluster has to agree on.
func readsMuch(t *testing.T, sites []*sitetest.Site) {
	const messages = 24
	l, subject := newLog(t, sites[0].Bus, 0)
	large := bytes.Repeat([]byte{7}, 400<<10)
	for i := range uint64(messages) {
		must(l.Append(within(t), subject, large, i))(t)
	}
	for _, b := range []*bus.Bus{sites[1].Bus, connect(t, bus.Config{URL: sites[2].Node.URL, PeerUser: true})} {
		read := 0
		err := b.ReadTo(within(t), l.Name(), 1, messages, func(m bus.Message) error {
			if read++; !bytes.Equal(m.Data, large) || read == 1 && rawInfo(t, sites[0], l.Name()).State.Consumers > 0 {
				t.Errorf("message %d differs, or came by an ordinary consumer", m.Sequence)
			}
			return nil
		})
		if err != nil || read != messages {
			t.Errorf("read %d: %v", read, err)
		}
	}
}

// replicate: a log that was opened with one replica goes on with three, and keeps them when its limit changes.
func replicate(t *testing.T, sites []*sitetest.Site) {
	l, subject := newLog(t, connect(t, bus.Config{URL: sites[0].Node.URL}), 1<<20)
	fill(t, l, subject, 1, 5)
	if err := sites[1].Bus.Replicate(within(t), l.Name()); err != nil {
		t.Fatal(err)
	}
	fill(t, l, subject, 6, 10)
	if err := errors.Join(l.Limit(within(t), 2<<20), l.ReadTo(within(t), 1, 10, expect(t, 1))); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "three replicas and the new limit", func() bool {
		info := rawInfo(t, sites[0], l.Name())
		return info != nil && info.Config.Replicas == 3 && info.Config.MaxBytes == 2<<20
	})
}

// poisoned pins why a batch names no message id in a cluster.
func poisoned(t *testing.T, s *sitetest.Site) {
	l, subject := newLog(t, s.Bus, 0)
	fill(t, l, subject, 1, 1)
	js := rawJetStream(t, s)
	if _, err := js.Publish(within(t), subject, nil, jetstream.WithExpectLastMsgID("nobody's")); err == nil {
		t.Fatal("stored behind a message that there is not")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := js.Publish(ctx, subject, nil); err == nil {
		t.Error("the stream goes on: NATS was mended, and the manual can stop warning of it")
	}
}

// traffic is a writer of a log and one of facts, with readers of both, which go on until they are stopped.
type traffic struct {
	log                    *bus.Log
	appended, read, folded atomic.Uint64
	watched                atomic.Uint64 // the newest epoch that a watch has seen
	stop                   func()
}

func startTraffic(t *testing.T, b *bus.Bus, l *bus.Log, subject string) *traffic {
	t.Helper()
	tr := &traffic{log: l}
	ctx, cancel := context.WithCancel(within(t))
	var running sync.WaitGroup
	run := func(what string, step func() error) {
		running.Go(func() {
			for ctx.Err() == nil {
				if err := step(); err != nil && ctx.Err() == nil {
					t.Errorf("%s: %v", what, err)
					return
				}
			}
		})
	}
	tr.stop = func() { cancel(); running.Wait() }
	t.Cleanup(tr.stop)
	run("append", func() error {
		_, err := l.Append(ctx, subject, text(tr.appended.Load()+1), tr.appended.Load())
		if err == nil {
			tr.appended.Add(1)
		}
		return err
	})
	check := expect(t, 1)
	run("follow", func() error {
		return l.FollowBy(ctx, 1, 0, func(m bus.Message) error { tr.read.Store(m.Sequence); return check(m) })
	})
	fold, decided := bus.NewFold(b, new(sync.Mutex), bus.FoldConfig{Recovery: bus.Abort}), uint64(0)
	run("fold", func() error {
		return fold.Follow(ctx, bus.Source{Stream: events.StreamDirectories, Evolve: func(seq uint64, f events.Fact) {
			if name := f.(*events.DirectoryForgotten).Pool; name != fmt.Sprint(seq) {
				t.Errorf("fact %s is message %d", name, seq)
			}
			tr.folded.Store(seq)
		}})
	})
	run("commit", func() (refused error) { // there is no other writer, so everything is stored, and once
		facts := []events.Fact{directoryFact(fmt.Sprint(decided + 1)), directoryFact(fmt.Sprint(decided + 2))}
		decided += 2
		err := fold.CommitAll(ctx, func() ([]bus.Batch, error) {
			return []bus.Batch{{Stream: events.StreamDirectories, Facts: facts, Done: func(_ int, err error) { refused = err }}}, nil
		})
		return errors.Join(err, refused)
	})
	epoch := uint64(0)
	run("publish", func() error {
		epoch++
		seq, err := b.Publish(ctx, events.StreamPositions, &events.PositionsFenced{Directory: "d", Epoch: epoch})
		if err == nil && seq != epoch {
			return fmt.Errorf("fact %d is message %d", epoch, seq)
		}
		return err
	})
	run("watch", func() error {
		return b.Watch(ctx, events.StreamPositions, events.PositionsSubject, func() {}, func(seq uint64, _ events.Fact) error {
			if before := tr.watched.Swap(seq); before >= seq {
				t.Errorf("watched %d behind %d", seq, before)
			}
			return nil
		})
	})
	return tr
}

// goesOn waits until all readers were given something that was written from now on.
func (tr *traffic) goesOn(t *testing.T, when string) {
	t.Helper()
	began, appended, folded, watched := time.Now(), tr.appended.Load(), tr.folded.Load(), tr.watched.Load()
	sitetest.Eventually(t, "all goes on "+when, func() bool {
		return t.Failed() || tr.read.Load() > appended+5 && tr.folded.Load() > folded+10 && tr.watched.Load() > watched+5
	})
	t.Logf("all went on %v %s", time.Since(began), when)
}

// TestLeaderIsCutOff: nothing is lost or doubled at the majority, and nothing old is believed at the one that is alone.
func TestLeaderIsCutOff(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sites, routes := sitetest.StartClusterWithRoutes(t, "east", 3)
	alone, other := sites[0], sites[1]
	l, subject := newLog(t, other.Bus, 0)
	streams := []string{l.Name(), events.StreamDirectories, events.StreamPositions}
	tr := startTraffic(t, other.Bus, l, subject)
	for _, s := range []*sitetest.Site{sites[2], other, alone} {
		lead(t, s, streams...)
		tr.goesOn(t, "after the leaders stepped down")
	}
	stale := must(alone.Bus.ExistingLog(within(t), l.Name()))(t)
	direct := must(rawJetStream(t, alone).Stream(within(t), l.Name()))(t)

	routes.Isolate(alone.Node.Name)
	tr.goesOn(t, "after the leader was cut off")
	tr.stop()
	end := tr.appended.Load()
	sitetest.Eventually(t, "NATS denies an acknowledged message in a direct get", func() bool {
		_, err := direct.GetMsg(briefly(t), end) // which may be sent to a server on the other side of the partition
		return errors.Is(err, jetstream.ErrMsgNotFound)
	})
	sitetest.Eventually(t, "NATS names an old end at the server that is alone", func() bool {
		info := rawInfo(t, alone, l.Name())
		return info != nil && info.State.LastSeq < end
	})
	appended := make(chan error, 1)
	waiting, giveUp := context.WithCancel(within(t))
	go func() { _, err := stale.Append(waiting, subject, []byte("from the minority"), end); appended <- err }()
	believesNothing(t, alone.Bus, stale, subject, end)

	fresh, freshSubject := newLog(t, other.Bus, 0) // while a server is away
	fill(t, fresh, freshSubject, 1, 2)

	sitetest.Eventually(t, "the log says why it waits", func() bool { return errors.Is(stale.Frozen(), bus.ErrNoQuorum) })
	giveUp()
	if err := <-appended; !errors.Is(err, bus.ErrUndecided) || !errors.Is(err, bus.ErrNoQuorum) || stale.Frozen() != nil {
		t.Errorf("an append without a quorum: %v, then %v", err, stale.Frozen())
	}
	read := make(chan error, 1)
	go func() { read <- stale.ReadTo(within(t), 1, end, expect(t, 1)) }()
	routes.Rejoin(alone.Node.Name)
	if err := <-read; err != nil {
		t.Errorf("read when the quorum is back: %v", err)
	}
}

// believesNothing checks that no client accepts the stale state of a partitioned server as current.
func believesNothing(t *testing.T, b *bus.Bus, l *bus.Log, subject string, end uint64) {
	t.Helper()
	var asking sync.WaitGroup
	for what, request := range map[string]func(context.Context) error{
		"state": func(ctx context.Context) error { _, err := l.State(ctx); return err },
		"get":   func(ctx context.Context) error { _, err := l.Get(ctx, end); return err },
		"next":  func(ctx context.Context) error { _, err := l.Next(ctx, end, subject); return err },
		"last":  func(ctx context.Context) error { _, err := b.Last(ctx, l.Name(), subject); return err },
		"publish": func(ctx context.Context) error {
			_, err := b.PublishAfter(ctx, events.StreamDirectories, 1, directoryFact("x"))
			return err
		},
		"newest": func(ctx context.Context) error {
			return b.Newest(ctx, events.StreamPositions, events.PositionsSubject, func(events.Fact) {})
		},
	} {
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			if err := request(ctx); fault.CodeOf(err) != fault.NoQuorum {
				t.Errorf("%s without a quorum: %v", what, err)
			}
		})
	}
	asking.Wait()
}

// TestClusterLosesAServer: a client of the server that ends goes on at another, and so does a durable place.
func TestClusterLosesAServer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sites := sitetest.StartCluster(t, "east", 3)
	urls := []string{sites[0].Node.URL, sites[1].Node.URL, sites[2].Node.URL}
	b := connect(t, bus.Config{URL: strings.Join(urls, ","), Replicas: 3, Options: []nats.Option{nats.DontRandomize()}})
	l, subject := newLog(t, b, 0)
	lead(t, sites[0], l.Name(), events.StreamDirectories, events.StreamPositions)
	place := must(b.OpenDurable(within(t), l.Name(), bus.DurableConfig{Name: "place", FromStart: true, Wait: time.Second}))(t)
	tr := startTraffic(t, b, l, subject)
	tr.goesOn(t, "from the start")
	for seq := uint64(0); seq < 4; {
		m := must(place.Next(within(t)))(t)
		if m.Sequence == 2 && seq < 2 {
			sites[0].Server.Stop()
			tr.goesOn(t, "after the server ended")
		}
		if err := m.Done(within(t)); err != nil || m.Sequence > seq+1 {
			t.Fatalf("message %d behind %d: %v", m.Sequence, seq, err)
		}
		seq = m.Sequence
	}
}

// twoOutsideServers returns the URL of an external cluster. Its user may do only what streams of one replica need.
func twoOutsideServers(t *testing.T) (url string) {
	t.Helper()
	var routes []string
	var held []net.Listener
	for range 2 {
		l := must(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
		routes, held = append(routes, l.Addr().String()), append(held, l)
	}
	for i, route := range routes {
		opts := &server.Options{}
		err := opts.ProcessConfigString(fmt.Sprintf(`server_name: s%d, listen: "127.0.0.1:-1", jetstream { store_dir: %q }
			authorization { users: [{ user: u, permissions: { publish: { deny: "$JS.FC.>" }, subscribe: "_INBOX.>" }}] }
			no_auth_user: u
			cluster { name: theirs, listen: %q, routes: ["nats://%s"] }`, i, t.TempDir(), route, strings.Join(routes, `", "nats://`)))
		if err != nil {
			t.Fatal(err)
		}
		opts.NoSigs, opts.NoLog = true, true
		s := must(server.NewServer(opts))(t)
		_ = held[i].Close()
		s.Start()
		t.Cleanup(func() {
			s.Shutdown()
			s.WaitForShutdown()
		})
		url = s.ClientURL()
	}
	return url
}

// A site of one replica in an outside cluster needs nothing that a replicated one does, and is not taken for one.
func TestOutsideCluster(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	url := twoOutsideServers(t)
	var denied atomic.Bool
	single := connect(t, bus.Config{URL: url, Options: []nats.Option{
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) { denied.Store(true) }),
	}})
	replicating := connect(t, bus.Config{URL: url, Replicas: 2})
	replicated := events.Stream{Name: "TWO", Subjects: []string{"two"}}
	sitetest.Eventually(t, "the cluster makes streams", func() bool {
		return replicating.EnsureStreams(within(t), []events.Stream{replicated}) == nil
	})

	l, subject := newLog(t, single, 0)
	for i := range uint64(8) {
		must(l.Append(within(t), subject, bytes.Repeat([]byte{7}, 400<<10), i))(t)
	}
	if err := l.ReadTo(within(t), 1, 8, func(bus.Message) error { return nil }); err != nil || denied.Load() {
		t.Errorf("with one replica: %v; something was denied: %v", err, denied.Load())
	}
	_, err := replicating.OpenLog(within(t), events.Stream{Name: l.Name(), Subjects: []string{subject}})
	if fault.CodeOf(err) != fault.NotReady {
		t.Errorf("a log with too few replicas was opened for writing: %v", err)
	}
	err = connect(t, bus.Config{URL: url, Replicas: 3}).EnsureStreams(within(t), []events.Stream{{Name: "THREE"}})
	if !strings.Contains(fmt.Sprint(err), "start the one that is away") {
		t.Errorf("a stream for more servers than are known: %v", err)
	}

	must(single.State(within(t), replicated.Name))(t)
	sitetest.Eventually(t, "who meets a replicated stream listens for elections", denied.Load)
}
