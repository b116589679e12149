package bus_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// snapshotOf begins a snapshot that holds a pool for each word, and returns the messages that are to follow.
func snapshotOf(t *testing.T, b *bus.Bus, pools string) (rest []events.Fact, begun uint64) {
	t.Helper()
	begun = must(b.Publish(within(t), poolStream, &events.StreamSnapshotBegun{Stream: poolStream}))(t)
	var kept []events.KeptFact
	for name := range strings.FieldsSeq(pools) {
		kept = append(kept, events.KeptFact{Data: must(events.Marshal(poolFact(name)))(t)})
	}
	parts, end := events.SplitSnapshot(poolStream, begun, kept)
	for _, part := range parts {
		rest = append(rest, part)
	}
	return append(rest, end), begun
}

func store(t *testing.T, b *bus.Bus, facts ...events.Fact) {
	t.Helper()
	for _, f := range facts {
		must(b.Publish(within(t), poolStream, f))(t)
	}
}

// compact replaces the stream by a snapshot.
func compact(t *testing.T, b *bus.Bus, pools string) {
	t.Helper()
	rest, begun := snapshotOf(t, b, pools)
	store(t, b, rest...)
	if err := b.Purge(within(t), poolStream, "", begun); err != nil {
		t.Fatal(err)
	}
}

// poolNames is a state of the names of pools.
type poolNames []string

func (p *poolNames) evolve(seq uint64, fact events.Fact) {
	if _, ok := fact.(*events.StreamSnapshot); ok {
		*p = nil
	}
	for _, fact := range events.Expand(seq, fact) {
		if f, ok := fact.(*events.PoolCreated); ok {
			*p = append(*p, f.Pool)
		}
	}
}

func demandPools(t *testing.T, b *bus.Bus, want string) {
	t.Helper()
	var got poolNames
	if err := b.ReadFacts(within(t), poolStream, got.evolve); err != nil || strings.Join(got, " ") != want {
		t.Fatalf("a new reader has %.80q, want %.80q: %v", strings.Join(got, " "), want, err)
	}
}

func TestReaderStartsAtTheNewestCompleteSnapshot(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "a b")
	rest, _ := snapshotOf(t, b, "torn")
	store(t, b, rest[0])
	addPools(t, b, "c")
	demandPools(t, b, "a b c")

	rest, begun := snapshotOf(t, b, "A")
	addPools(t, b, "d")
	store(t, b, rest[0])
	addPools(t, b, "e")
	store(t, b, rest[1])
	addPools(t, b, "f")
	demandPools(t, b, "A d e f")
	if err := b.Purge(within(t), poolStream, "", begun); err != nil {
		t.Fatal(err)
	}
	demandPools(t, b, "A d e f")

	rest, _ = snapshotOf(t, b, "lacks its part")
	store(t, b, rest[1])
	addPools(t, b, "g")
	demandPools(t, b, "A d e f g")
	must(b.Conn().RequestWithContext(within(t), rest[1].Subject(), []byte("no fact")))(t)
	demandPools(t, b, "A d e f g")

	if err := b.Purge(within(t), poolStream, rest[0].Subject(), begun+3); err != nil {
		t.Fatal(err)
	}
	if err := b.ReadFacts(within(t), poolStream, new(poolNames).evolve); !errors.Is(err, bus.ErrGap) {
		t.Errorf("a purged stream without a whole snapshot is read: %v", err)
	}
}

func TestSnapshotLargerThanAMessage(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "a")
	var pools []string
	for i := range b.Conn().MaxPayload()/1000 + 1 {
		pools = append(pools, fmt.Sprintf("%01000d", i))
	}
	compact(t, b, strings.Join(pools, " "))
	demandPools(t, b, strings.Join(pools, " "))
}

func TestRunningReaderTakesSnapshots(t *testing.T) {
	t.Parallel()
	for name, source := range map[string]bus.Source{"from the start": {}, "from a purged sequence": {From: 2}} {
		t.Run(name, func(t *testing.T) {
			b, n := foldSite(t, "a b"), &names{firstLock: func() {}}
			compact(t, b, "A")
			var pools poolNames
			fold := bus.NewFold(b, n, bus.FoldConfig{})
			source.Stream, source.Evolve = poolStream, pools.evolve
			ctx, cancel := context.WithCancel(within(t))
			ended := make(chan error, 1)
			go func() { ended <- fold.Follow(ctx, source) }()
			demand := func(want string) {
				t.Helper()
				if err := fold.Await(ctx, poolStream, func() bool { return strings.Join(pools, " ") == want }); err != nil {
					t.Fatalf("awaiting %q: %v", want, err)
				}
			}
			demand("A")
			compact(t, b, "B")
			must(fold.Commit(ctx, poolStream, func() (events.Fact, error) { return poolFact("c"), nil }))(t)
			demand("B c")
			n.Lock() // the reader gets to the first snapshot only when that is purged
			compact(t, b, "C")
			compact(t, b, "D")
			addPools(t, b, "e")
			n.Unlock()
			demand("D e")
			if cancel(); <-ended != nil {
				t.Error("the fold has failed")
			}
		})
	}
}

func TestPurgeNeverEmptiesAStream(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "a b")
	if err := b.Purge(within(t), poolStream, "", 0); err != nil {
		t.Error(err)
	}
	if err := b.Purge(within(t), poolStream, "", 3); !errors.Is(err, bus.ErrRolledBack) {
		t.Errorf("beyond the end: %v", err)
	}
	demandPools(t, b, "a b")
}

// An older server, which a site may use as its external one, drops all that matches a purge below 1.
func TestPurgeOfNothingMatchesNoMessage(t *testing.T) {
	t.Parallel()
	b := foldSite(t, "a")
	requests := must(b.Conn().SubscribeSync(jetstream.DefaultAPIPrefix + "STREAM.PURGE." + poolStream))(t)
	log := must(b.ExistingLog(within(t), poolStream))(t)
	for what, purge := range map[string]func() error{
		"a purge below 0":              func() error { return b.Purge(within(t), poolStream, "", 0) },
		"a purge of a subject below 1": func() error { return b.Purge(within(t), poolStream, poolFact("a").Subject(), 1) },
		"a trim below 1":               func() error { return log.Trim(within(t), 1) },
	} {
		if err := purge(); err != nil {
			t.Fatal(err)
		}
		var request jetstream.StreamPurgeRequest
		if err := json.Unmarshal(must(requests.NextMsgWithContext(within(t)))(t).Data, &request); err != nil || request.Subject == "" {
			t.Fatalf("%s has no filter: %v", what, err)
		}
		if _, err := b.Last(within(t), poolStream, request.Subject); !errors.Is(err, bus.ErrNotFound) {
			t.Errorf("%s matches a message of %s: %v", what, request.Subject, err)
		}
	}
}

// The server rewrites the block file in which a purge ends, and does not sync it. That file must not hold the snapshot.
func TestPurgeLeavesTheSnapshotsFileAlone(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	b := connect(t, bus.Config{URL: start(t, dir, "127.0.0.1:0").URL()})
	control(t, b)
	newest := func() string {
		files := must(filepath.Glob(filepath.Join(dir, "*", "*", "streams", poolStream, "msgs", "*.blk")))(t)
		return files[len(files)-1]
	}
	var first uint64
	for range 7 {
		for range 12 {
			must(b.Conn().RequestWithContext(within(t), poolFact("p").Subject(), make([]byte, 256<<10)))(t)
		}
		_, begun := snapshotOf(t, b, "")
		file := newest()
		before := must(os.Stat(file))(t)
		first = must(b.PurgePoint(within(t), poolStream, begun))(t)
		if err := b.Purge(within(t), poolStream, "", first); err != nil {
			t.Fatal(err)
		}
		if !os.SameFile(before, must(os.Stat(file))(t)) {
			t.Fatalf("the purge below %d has replaced the file of message %d", first, begun)
		}
	}
	if state := must(b.State(within(t), poolStream))(t); state.First != first || state.Bytes > bus.PurgeSlack+1<<20 {
		t.Errorf("after the purge below %d: %+v", first, state)
	}
}
