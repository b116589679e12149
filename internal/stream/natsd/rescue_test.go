package natsd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

// rescuedMessages are small, compressed in the Raft log, and, the last two, an atomic batch.
func rescuedMessages() [][]byte {
	return [][]byte{[]byte("small"), bytes.Repeat([]byte("large"), 20_000), []byte("first of a batch"), []byte("its commit")}
}

// killedMember returns the folder of a member after a power cut: stream S has its messages in the Raft log alone.
func killedMember(t *testing.T) Config {
	t.Helper()
	servers := members(t, "", "", "")
	l := must(connectLocal(servers[0]))(t)
	until(t, "the stream is made", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := l.js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, Replicas: Replicas, AllowAtomicPublish: true})
		return err
	})
	until(t, "n1 has a route to the stream's leader", func(ctx context.Context) error {
		_, err := l.js.Publish(ctx, "s", nil, jetstream.WithExpectStream("another")) // the leader stores nothing
		if refusal := new(jetstream.APIError); errors.As(err, &refusal) {
			return nil
		}
		return err
	})
	for i, data := range rescuedMessages() {
		msg := &nats.Msg{Subject: "s", Data: data, Header: nats.Header{}}
		if i >= 2 {
			msg.Header = nats.Header{"Nats-Batch-Id": {"b"}, "Nats-Batch-Sequence": {strconv.Itoa(i - 1)}}
		}
		if i == 3 {
			msg.Header.Set("Nats-Batch-Commit", "1")
		}
		must(l.nc.RequestMsgWithContext(t.Context(), msg))(t)
	}
	until(t, "n1 has them all", func(context.Context) error {
		if streams := servers[0].Member().streams(); len(streams) != 1 || streams[0].State.LastSeq != 4 {
			return fmt.Errorf("%+v", streams)
		}
		return nil
	})
	cfg := Config{Name: "n1", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	until(t, "its folder is copied", func(context.Context) error { // a temporary file may vanish meanwhile
		return errors.Join(os.RemoveAll(cfg.Dir), os.CopyFS(cfg.Dir, os.DirFS(servers[0].cfg.Dir)))
	})
	blocks := filepath.Join(jsfile.StreamsFolder(cfg.Dir), "S", "msgs")
	if err := errors.Join(os.RemoveAll(blocks), os.Mkdir(blocks, 0o700)); err != nil {
		t.Fatal(err)
	}
	return cfg
}

func demandRescued(t *testing.T, cfg Config) {
	t.Helper()
	s := must(Alone(cfg))(t)
	defer s.Stop()
	stream := must(must(connectLocal(s))(t).js.Stream(t.Context(), "S"))(t)
	var held [][]byte
	for seq := range stream.CachedInfo().State.LastSeq {
		held = append(held, must(stream.GetMsg(t.Context(), seq+1))(t).Data)
	}
	if !slices.EqualFunc(held, rescuedMessages(), bytes.Equal) {
		t.Fatalf("the stream holds %.20q", held)
	}
	if kept := must(filepath.Glob(filepath.Join(cfg.Dir, quarantineFolder, "*", "jetstream", jsfile.SystemAccount)))(t); len(kept) != 1 {
		t.Errorf("the member's store is kept in %v", kept)
	}
}

// A single server keeps the blocks after a hole, so the stream would seem to need nothing from its Raft log.
func TestRescueFillsTheHolesOfAPowerCut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, _ := usedMember(t)
	for name, change := range map[string]func(block []byte) []byte{
		"a page is lost":       func(b []byte) []byte { clear(b[12<<10 : 16<<10]); return b },
		"the block ends early": func(b []byte) []byte { return b[:firstRecordBytes(b)] },
		"the block is empty":   func([]byte) []byte { return nil },
	} {
		cfg := config(folderAfterKill(t, m))
		file := filepath.Join(jsfile.StreamFolder(cfg.Dir, inspectedStream), "msgs", "3.blk")
		block := change(must(os.ReadFile(file))(t))
		if err := os.WriteFile(file, block, 0o600); err != nil {
			t.Fatal(err)
		}
		r := must(BeginRescue(t.Context(), cfg))(t)
		s := must(Alone(r.Draft))(t)
		state := must(must(connectLocal(s))(t).js.Stream(t.Context(), inspectedStream))(t).CachedInfo().State
		s.Stop()
		if state.FirstSeq > 2 || state.LastSeq != 14 || state.NumDeleted > 0 || len(r.Incomplete) > 0 {
			t.Errorf("%s: %+v; incomplete: %v", name, state, r.Incomplete)
		}
		if !bytes.Equal(must(os.ReadFile(file))(t), block) {
			t.Errorf("%s: the member's store has changed", name)
		}
	}
}

// The Raft log begins after message 6, and the stream with message 8, which is in its second block.
func TestRescueFillsAHoleAtTheStartOfAStream(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, stream := usedMember(t)
	until(t, "n1 has trimmed it", func(ctx context.Context) error {
		err := stream.Purge(ctx, jetstream.WithPurgeSequence(8))
		if streams := m.streams(); len(streams) != 1 || streams[0].State.FirstSeq != 8 {
			return fmt.Errorf("%+v: %w", streams, err)
		}
		return nil
	})
	cfg := config(folderAfterKill(t, m))
	if err := os.Truncate(filepath.Join(jsfile.StreamFolder(cfg.Dir, inspectedStream), "msgs", "2.blk"), 0); err != nil {
		t.Fatal(err)
	}
	r := must(BeginRescue(t.Context(), cfg))(t)
	s := must(Alone(r.Draft))(t)
	defer s.Stop()
	state := must(must(connectLocal(s))(t).js.Stream(t.Context(), inspectedStream))(t).CachedInfo().State
	if state.FirstSeq > 8 || state.LastSeq != 14 || state.NumDeleted > 0 || len(r.Incomplete) > 0 {
		t.Errorf("%+v; incomplete: %v", state, r.Incomplete)
	}
}

// interruptedFS lets an atomic write fail before its rename, or after it.
type interruptedFS struct {
	vfs.FS
	sync func(name string) error
}

func (f interruptedFS) SyncDir(dir string) error { return f.sync(dir) }

func (f interruptedFS) Rename(from, to string) error {
	if err := f.sync(from); err != nil {
		return err
	}
	return f.FS.Rename(from, to)
}

// The rescue is interrupted at each sync of its commit, and run again.
func TestRescueReplaysTheRaftLog(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	member := killedMember(t)
	errCrash := errors.New("crash")
	for crashAt, crashed := 1, true; crashed; crashAt++ {
		cfg, syncs := member, 0
		cfg.Dir = t.TempDir()
		if err := os.CopyFS(cfg.Dir, os.DirFS(member.Dir)); err != nil {
			t.Fatal(err)
		}
		r := must(BeginRescue(t.Context(), cfg))(t)
		sync := func(name string) error {
			if filepath.Dir(name) == cfg.Dir || name == cfg.Dir { // not each file of the draft
				syncs++
			}
			if syncs >= crashAt {
				return errCrash
			}
			return nil
		}
		r.cfg.FS, r.cfg.Fsync = interruptedFS{vfs.OS(), sync}, func(f *os.File) error { return sync(f.Name()) }
		crashed = errors.Is(r.Commit([]string{"n2", "n3"}), errCrash)
		if err := Settle(cfg); err != nil {
			t.Fatal(err)
		}
		if must(Rescued(cfg.Dir))(t) == "" {
			if err := must(BeginRescue(t.Context(), cfg))(t).Commit([]string{"n2", "n3"}); err != nil {
				t.Fatal(err)
			}
		}
		demandRescued(t, cfg)
		cfg.Name = "n2"
		if _, err := Start(t.Context(), cfg); fault.CodeOf(err) != fault.Usage {
			t.Errorf("a start under the name of a lost node: %v", err)
		}
	}
}

// The servers themselves must refuse the route.
func TestErasHaveClustersOfDifferentNames(t *testing.T) {
	t.Parallel()
	at, dir := clusterAddresses(t, Replicas), t.TempDir()
	cfg, want := clustered(dir, "n1", at[0], at), era{2, "ID"}
	cfg.Cluster.Name = "a/1-site"
	if err := (rescueRecord{Era: want}).write(cfg); err != nil {
		t.Fatal(err)
	}
	if name, got := splitEra(start(t, cfg).srv().ClusterName()); name != clusterName(cfg.Cluster.Name) || got != want {
		t.Errorf("cluster %s, era %v", name, got)
	}
}

// A backup from the time when the rescued node ran alone must not become a second site beside the grown cluster.
func TestRescuedFolderFromBeforeItsGrowthDoesNotRunAlone(t *testing.T) {
	t.Parallel()
	at := clusterAddresses(t, Replicas)
	cfg := clustered(t.TempDir(), "n1", at[0], at)
	cfg.Cluster.ExternalStamp = filepath.Join(t.TempDir(), "stamp")
	record := rescueRecord{Era: era{1, "ID"}, Node: "n1"}
	if err := errors.Join(record.write(cfg), writeExternalStamp(must(cfg.withEra())(t), 100)); err != nil {
		t.Fatal(err)
	}
	s, err := StandIn(t.Context(), cfg)
	if s != nil {
		s.Stop()
	}
	if fault.CodeOf(err) != fault.Fenced {
		t.Errorf("the start: %v", err)
	}
	if grownSince(cfg, era{2, "ID"}) {
		t.Error("a later rescue is taken for an older folder")
	}
}
