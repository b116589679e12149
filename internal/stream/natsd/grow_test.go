package natsd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/freeport"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd/jsfile"
)

const grownJournal = "JOURNAL_grown"

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func means() GrowthDeps {
	return GrowthDeps{StartAlone: Start, Connect: func(s *Server) (Replicator, error) {
		return bus.Connect(bus.Config{Log: s.cfg.Log, Replicas: Replicas, Options: []nats.Option{s.InProcess()}})
	}}
}

// singleSite makes a single server's store, and returns what it holds: a trimmed journal of several blocks, a
// stream with holes and a listener in their middle, and an empty one.
func singleSite(t *testing.T, dir string) []adoptedStream {
	t.Helper()
	ctx, s := t.Context(), start(t, config(dir))
	defer s.Stop()
	l := must(connectLocal(s))(t)
	journal := must(l.js.CreateStream(ctx, jetstream.StreamConfig{Name: grownJournal, Subjects: []string{"journal"}, MaxBytes: 100_000}))(t)
	var end events.Mark
	for tag := range events.Tag(60) {
		var data []byte
		data, end = events.TagClaimed{Tag: tag + 1, Reason: events.TagPromoted, Node: strings.Repeat("n", 1200), Predecessor: end}.Encode(1)
		must(l.js.Publish(ctx, "journal", data))(t)
	}
	if err := journal.Purge(ctx, jetstream.WithPurgeSequence(4)); err != nil {
		t.Fatal(err)
	}
	pools := must(l.js.CreateStream(ctx, jetstream.StreamConfig{Name: events.StreamPools, Subjects: []string{events.PoolsSubject}, MaxMsgsPerSubject: 1}))(t)
	for i := range 9 {
		must(l.js.Publish(ctx, strings.NewReplacer(">", fmt.Sprint(min(i, 4)), "*", fmt.Sprint(min(i, 4))).Replace(events.PoolsSubject), payload(uint64(i))))(t)
	}
	listener := must(pools.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "listener"}))(t)
	if err := must(listener.Next())(t).DoubleAck(ctx); err != nil {
		t.Fatal(err)
	}
	must(l.js.CreateStream(ctx, jetstream.StreamConfig{Name: "EMPTY"}))(t)
	all := must(l.inventory(ctx))(t)
	if c := all[1].Content; !c.End.Same(end) || c.Breaks != 0 || c.Extent != (extent{4, 60, 57}) || all[2].Consumers[0].Pending != 4 {
		t.Fatalf("the store is taken for %+v", all)
	}
	return all
}

func mustHold(t *testing.T, s *Server, want []adoptedStream) {
	t.Helper()
	g := grower{Streams: want, cfg: s.cfg}
	if err := g.eachStream(t.Context(), "checking", must(connectLocal(s))(t).check); err != nil {
		t.Fatal(err)
	}
}

// mustGoBack starts a copy of a store without a cluster.
func mustGoBack(t *testing.T, dir string, want []adoptedStream) {
	t.Helper()
	cfg := config(t.TempDir())
	copyTree(t, cfg.Dir, dir)
	if err := Grow(t.Context(), cfg, means()); err != nil {
		t.Fatal(err)
	}
	s := start(t, cfg)
	defer s.Stop()
	if got := must(must(connectLocal(s))(t).inventory(t.Context()))(t); !reflect.DeepEqual(got, want) {
		t.Fatalf("alone again it has %+v, want %+v", got, want)
	}
}

func clusterAddresses(t *testing.T, n int) []string {
	t.Helper()
	var addresses []string
	for range n {
		addresses = append(addresses, must(freeport.Reserve(t.Context()))(t))
	}
	return addresses
}

func clustered(dir, name, listen string, routes []string) Config {
	cfg := config(dir)
	cfg.Name, cfg.Sync, cfg.Cluster = name, SyncAlways, &Cluster{Name: "east", Listen: listen, Routes: routes}
	return cfg
}

// awaiting starts a new node, and returns where the end of its wait for the site is told.
func awaiting(t *testing.T, cfg Config) (*Server, chan error) {
	t.Helper()
	s, done := start(t, cfg), make(chan error, 1)
	go func() { done <- s.AwaitSite(t.Context()) }()
	return s, done
}

// onLog is a log that calls back with each line.
type onLog func(line string)

func (f onLog) Write(line []byte) (int, error) { f(string(line)); return len(line), nil }

// growUntil cuts a growth short as soon as it has stored a stage.
func growUntil(t *testing.T, cfg Config, last stage) (log string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cfg.Log = slog.New(slog.NewTextHandler(onLog(func(line string) {
		log += line
		if strings.Contains(line, "stage="+string(last)) {
			cancel()
		}
	}), nil))
	err := Grow(ctx, cfg, means())
	if got := must(readGrowth(cfg.Dir))(t).Stage; got != last {
		t.Fatalf("it is %q, want %q: %v\n%s", got, last, err, log)
	}
	return log
}

// One growth meets every failure: it is interrupted after each step, each step runs twice as after a crash before its
// record, and the cluster loses a stream.
func TestGrowthIsCutShortAtEachStep(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at, dir := clusterAddresses(t, 4), t.TempDir()
	want := singleSite(t, dir)
	cfg := clustered(dir, "n1", at[0], at[:3])
	n2, second := awaiting(t, clustered(t.TempDir(), "n2", at[1], at[1:3]))
	_, third := awaiting(t, clustered(t.TempDir(), "n3", at[2], at[1:3]))
	rewind := func(s stage) {
		g := must(readGrowth(dir))(t)
		if g.Stage = s; g.write(cfg) != nil {
			t.Fatal("the stage was not stored")
		}
	}
	var before stage
	for _, s := range []stage{stageListed, stagePlaced, stageAdopted} {
		if growUntil(t, cfg, s); before != stageSingle {
			rewind(before)
			growUntil(t, cfg, s)
		}
		before = s
		mustGoBack(t, dir, want)
		if _, err := Start(t.Context(), cfg); fault.CodeOf(err) != fault.NotReady {
			t.Fatalf("a start at %q: %v", s, err)
		}
		if !must(HasStream(dir, events.StreamPools))(t) {
			t.Fatalf("at %q the site seems lost", s)
		}
	}
	if err := os.RemoveAll(jsfile.StreamFolder(dir, grownJournal)); err != nil {
		t.Fatal(err)
	}
	if log := growUntil(t, cfg, stageRaised); !strings.Contains(log, "adopting the single node") {
		t.Errorf("the loss was not noticed:\n%s", log)
	}
	if len(second)+len(third) > 0 {
		t.Fatal("a new node has not waited for the end")
	}
	if _, err := Start(t.Context(), config(dir)); fault.CodeOf(err) != fault.Usage {
		t.Fatalf("a start alone after the growth: %v", err)
	}
	n1, first := awaiting(t, cfg)
	if err := errors.Join(<-first, <-second, <-third); err != nil {
		t.Fatal(err)
	}
	if must(vfs.OS().Exists(singleStoreDir(dir)))(t) || must(vfs.OS().Exists(filepath.Join(dir, growthFile)))(t) {
		t.Error("something is left of the growth")
	}
	n1.Stop()
	mustHold(t, n2, want)

	other := t.TempDir()
	own := singleSite(t, other)
	if err := Grow(t.Context(), clustered(other, "n4", at[3], at[1:]), means()); fault.CodeOf(err) != fault.Exists {
		t.Fatalf("another site's store: %v", err)
	}
	mustGoBack(t, other, own)
	l := must(connectLocal(n2))(t)
	if err := retryLogged(t.Context(), cfg, "", func() error { return l.reserveCluster(t.Context(), "late") }); fault.CodeOf(err) != fault.Exists {
		t.Fatalf("the claim of a cluster with streams: %v", err)
	}
}

func TestNewNodesFoundASiteWhenAllHaveSaidThatTheyBringNone(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := clusterAddresses(t, 3)
	var waits []chan error
	for i, listen := range at {
		_, done := awaiting(t, clustered(t.TempDir(), fmt.Sprint("n", i), listen, at))
		waits = append(waits, done)
	}
	for _, done := range waits {
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
}

func TestClusteredServerDoesNotOpenASingleOnesStore(t *testing.T) {
	t.Parallel()
	at, dir := clusterAddresses(t, 3), t.TempDir()
	want := singleSite(t, dir)
	cfg := clustered(dir, "n1", at[0], at)
	if _, err := Start(t.Context(), cfg); fault.CodeOf(err) != fault.NotReady {
		t.Fatalf("Start: %v", err)
	}
	cfg.Sync = SyncFiles
	if err := Grow(t.Context(), cfg, means()); fault.CodeOf(err) != fault.Usage {
		t.Fatalf("Grow without a sync of each message: %v", err)
	}
	mustGoBack(t, dir, want)
}

func TestWhatTheServerWritesInPlaceIsNotLinked(t *testing.T) {
	t.Parallel()
	cfg := config(t.TempDir())
	want := singleSite(t, cfg.Dir)
	if err := errors.Join(moveSingleStore(cfg), linkStreams(cfg, want)); err != nil {
		t.Fatal(err)
	}
	block := filepath.Join(grownJournal, "msgs", "1.blk")
	if !os.SameFile(must(os.Stat(jsfile.StreamFolder(cfg.Dir, block)))(t), must(os.Stat(jsfile.StreamFolder(singleStoreDir(cfg.Dir), block)))(t)) {
		t.Error("a closed block was copied")
	}
	s := must(run(t.Context(), cfg))(t)
	t.Cleanup(s.Stop)
	l := must(connectLocal(s))(t)
	must(l.js.Publish(t.Context(), "journal", []byte("more")))(t)
	if err := must(l.js.Stream(t.Context(), grownJournal))(t).Purge(t.Context(), jetstream.WithPurgeSequence(22)); err != nil {
		t.Fatal(err)
	}
	s.Stop()
	if _, err := Start(t.Context(), cfg); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("a start beside a store that is aside, without a stage: %v", err)
	}
	if err := (growth{Stage: stageAdopted}).write(cfg); err != nil {
		t.Fatal(err)
	}
	mustGoBack(t, cfg.Dir, want)
}

func TestMayCreateSiteAndMayGrow(t *testing.T) {
	t.Parallel()
	const yes, waits, refused = "yes", "waits", "refused"
	outcome := func(err error) string {
		switch {
		case err == nil:
			return yes
		case fault.CodeOf(err) == fault.Exists:
			return refused
		}
		return waits
	}
	for _, c := range []struct {
		others      []offer
		found, grow string
	}{
		{nil, waits, waits},
		{[]offer{offersNothing}, waits, waits},
		{[]offer{offersNothing, offersNothing}, yes, yes},
		{[]offer{offersNothing, offersFounding}, yes, refused},
		{[]offer{offersStore}, waits, refused},
		{[]offer{offersNothing, offersNothing, offersStore}, waits, refused},
		{[]offer{offersNothing, offersSite}, waits, refused},
	} {
		r := replies{"self": {Offer: offersNothing}}
		for i, o := range c.others {
			r[fmt.Sprint(i)] = reply{Offer: o}
		}
		found := outcome(r.mayCreateSite(3))
		r["self"] = reply{Offer: offersStore}
		if grow := outcome(r.mayGrow("self", 3)); found != c.found || grow != c.grow {
			t.Errorf("beside %v: founding %s, growing %s; want %s, %s", c.others, found, grow, c.found, c.grow)
		}
	}
}

func TestGrowthReadsAStreamThatTakesSeveralRequests(t *testing.T) {
	t.Parallel()
	l := must(connectLocal(start(t, config(t.TempDir()))))(t)
	s := must(l.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "LARGE", Subjects: []string{"large"}}))(t)
	const size, count = 1 << 20, 2 * readBytes >> 20
	for range count {
		must(l.js.Publish(t.Context(), "large", make([]byte, size)))(t)
	}
	must(s.Info(t.Context()))(t)
	if c := must(readContent(t.Context(), s))(t); c.Extent != (extent{1, count, count}) || c.Digest == "" {
		t.Errorf("the stream is taken for %+v", c)
	}
}
