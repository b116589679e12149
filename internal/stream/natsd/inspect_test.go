package natsd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

const inspectedStream = "JOURNAL_inspected"

// usedMember returns a running member. Its journal has several blocks and was trimmed, and the journal's Raft log has a
// snapshot and later entries.
func usedMember(t *testing.T) (*Member, jetstream.Stream) {
	t.Helper()
	servers := members(t, "", "", "")
	l, m := must(connectLocal(servers[1]))(t), servers[0].Member()
	var stream jetstream.Stream
	until(t, "the stream is made", func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		// The limit makes the server choose small blocks.
		stream, err = l.js.CreateStream(ctx, jetstream.StreamConfig{Name: inspectedStream, Subjects: []string{"s"}, Replicas: Replicas, MaxBytes: 120_000})
		return err
	})
	last := uint64(0)
	publish := func(count int) {
		for range count {
			last++
			until(t, "a message is stored", func(ctx context.Context) error {
				_, err := l.js.Publish(ctx, "s", []byte(strings.Repeat(rand.Text(), 300)), jetstream.WithMsgID(fmt.Sprint(last)))
				return err
			})
		}
		until(t, "n1 has the messages", func(context.Context) error {
			if streams := m.streams(); len(streams) != 1 || streams[0].State.LastSeq != last {
				return fmt.Errorf("%+v", streams)
			}
			return nil
		})
	}
	publish(6)
	if err := m.revive(t.Context()); err != nil { // a server that stops takes snapshots
		t.Fatal(err)
	}
	publish(6)
	until(t, "it is trimmed", func(ctx context.Context) error { return stream.Purge(ctx, jetstream.WithPurgeSequence(2)) })
	publish(2)
	return m, stream
}

// A restart after a full disk does not read the older blocks of a journal.
func TestMemberThatReadsAnInvalidRecordIsRenewed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, stream := usedMember(t)
	block := filepath.Join(jsfile.StreamsFolder(m.cfg.Dir), inspectedStream, "msgs", "1.blk")
	content := must(os.ReadFile(block))(t)
	content[len(content)/2] ^= 1
	if err := errors.Join(os.WriteFile(block, content, 0o600), m.revive(t.Context())); err != nil {
		t.Fatal(err)
	}
	until(t, "its store is quarantined", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		reader, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Replicas: 1, MemoryStorage: true}) // at any member
		if err == nil {
			_, err = reader.FetchNoWait(100)
		}
		if stores := quarantinedStores(m.cfg.Dir); len(stores) != 1 || !quarantinedAs(stores[0], damaged) {
			return fmt.Errorf("%v: %w", stores, err)
		}
		return nil
	})
	until(t, "it has the journal again", func(context.Context) error {
		if streams := m.streams(); len(streams) != 1 || streams[0].State.Msgs != 13 {
			return fmt.Errorf("%+v", streams)
		}
		return nil
	})
}

// NATS opens a journal that was closed in order from its index. If it meets a damaged header later, it takes the block's
// messages for deleted, and so does each member that catches up with it.
func TestStartingMemberReadsAllBlocks(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, _ := usedMember(t)
	m.server.Stop()
	block := filepath.Join(jsfile.StreamsFolder(m.cfg.Dir), inspectedStream, "msgs", "2.blk")
	content := must(os.ReadFile(block))(t)
	content[4] ^= 1 // in the sequence
	if err := os.WriteFile(block, content, 0o600); err != nil {
		t.Fatal(err)
	}
	if status := must(newVoter(m.cfg))(t).currentStatus(); !strings.Contains(status.Damage, "lacks the messages") {
		t.Errorf("%+v", status)
	}
}

func TestMemberWhoseLogIsDeletedWithholdsItsVote(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, _ := usedMember(t)
	until(t, "it has recorded the log's end", func(context.Context) error {
		if ends := readLogEnds(m.cfg.Dir); len(ends) != 2 {
			return fmt.Errorf("%v", ends)
		}
		return nil
	})
	if err := os.RemoveAll(must(jsfile.RaftLogs(m.cfg.Dir))(t)[inspectedStream]); err != nil {
		t.Fatal(err)
	}
	m.unsound.Store(&unsoundStore{why: "deleted", urgent: true})
	if err := m.revive(t.Context()); err == nil {
		t.Error("it votes again without a roll call")
	}
	until(t, "it votes again, because the others have the log", func(context.Context) error {
		if streams := m.streams(); len(streams) != 1 || streams[0].State.Msgs != 13 {
			return fmt.Errorf("%+v", streams)
		}
		return nil
	})
}

// An operator's `nats consumer add --memory` makes such a group.
func TestGroupInMemoryHasLostNoFiles(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, stream := usedMember(t)
	until(t, "n1 runs the consumer's group", func(ctx context.Context) error {
		_, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "look", MemoryStorage: true})
		if groups := (*m.srv().Raftz(&server.RaftzOptions{AccountFilter: jsfile.Account}))[jsfile.Account]; len(groups) != 2 {
			return fmt.Errorf("%+v: %w", groups, err)
		}
		return err
	})
	if deleted := jsfile.WatchFolders(m.cfg.Dir).Deleted(m.logLengths()); len(deleted) > 0 {
		t.Error(deleted)
	}
	m.server.Stop()
	if found := must(inspectStore(m.cfg, true))(t); found.Any() || len(found.Ends) != 2 {
		t.Errorf("%+v", found)
	}
}

// folderAfterKill returns a copy of a running member's folder.
func folderAfterKill(t *testing.T, m *Member) string {
	t.Helper()
	dir := t.TempDir()
	until(t, "its folder is copied", func(context.Context) error { // a temporary file may vanish meanwhile
		m.recordLogEnds()
		return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(m.cfg.Dir)))
	})
	return dir
}

// A block has four messages of about 8,000 bytes, and the snapshot ends at message 6.
func TestPowerCutExplainsOnlyHolesAfterTheSnapshot(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, _ := usedMember(t)
	losePage := func(record []byte) { clear(record[1000:][:4096]) }
	flipBit := func(record []byte) { record[1000] ^= 1 }
	for name, c := range map[string]struct {
		message     int
		change      func(record []byte)
		alarm, lost bool
	}{
		"a hole in the last synced message": {message: 6, change: losePage, alarm: true, lost: true},
		"a hole in the next message":        {message: 7, change: losePage},
		"a hole at the start of a block":    {message: 9, change: losePage},
		"a bit after the snapshot":          {message: 9, change: flipBit, alarm: true},
	} {
		dir := folderAfterKill(t, m)
		block := filepath.Join(jsfile.StreamFolder(dir, inspectedStream), "msgs", fmt.Sprint(1+(c.message-1)/4, ".blk"))
		content := must(os.ReadFile(block))(t)
		record := content
		for range (c.message - 1) % 4 {
			record = record[firstRecordBytes(record):]
		}
		c.change(record)
		if err := errors.Join(os.WriteFile(block, content, 0o600), config(dir).store().Check()); err != nil {
			t.Fatal(err)
		}
		found := must(inspectStore(config(dir), true))(t)
		if alarm := len(jsfile.DamagedCopies(dir)) > 0; alarm != c.alarm || found.Any() != c.lost {
			t.Errorf("%s: alarm: %t, %+v", name, alarm, found.LostRecords)
		}
	}
}

// The server syncs neither the blocks that it removes nor their removal, so a power cut can bring them back with holes.
func TestRemovedBlocksThatReturnAreNoDamage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, stream := usedMember(t)
	awaitFirst := func(first uint64) {
		until(t, "n1 has applied the purge", func(context.Context) error {
			if streams := m.streams(); len(streams) != 1 || streams[0].State.FirstSeq != first || streams[0].State.LastSeq != 14 {
				return fmt.Errorf("%+v", streams)
			}
			return nil
		})
	}
	blocksOf := func(dir string) string { return filepath.Join(jsfile.StreamFolder(dir, inspectedStream), "msgs") }
	untrimmed := blocksOf(folderAfterKill(t, m)) // 1.blk to 4.blk, with four messages each

	// The snapshot's last message is trimmed. So a start after a kill removes all blocks, and replays the log into new ones.
	until(t, "it is trimmed", func(ctx context.Context) error { return stream.Purge(ctx, jetstream.WithPurgeSequence(9)) })
	awaitFirst(9)
	killed := folderAfterKill(t, m)
	m.voter.switching.Lock() // only the server stops: the member must open the next one's routes
	shutDown(m.srv())
	err := errors.Join(
		os.RemoveAll(jsfile.StoreFolder(m.cfg.Dir)),
		os.Rename(jsfile.StoreFolder(killed), jsfile.StoreFolder(m.cfg.Dir)),
		os.Rename(filepath.Join(killed, logEndsFile), filepath.Join(m.cfg.Dir, logEndsFile)),
	)
	m.voter.switching.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	until(t, "it runs again", m.revive)
	until(t, "it has cut the stream back", func(context.Context) error {
		if left := must(filepath.Glob(filepath.Join(blocksOf(m.cfg.Dir), "[1-4].blk")))(t); len(left) > 0 {
			return fmt.Errorf("%v", left)
		}
		return nil
	})
	awaitFirst(9)
	m.server.Stop() // it takes a snapshot
	kept := must(filepath.Glob(filepath.Join(blocksOf(m.cfg.Dir), "*.blk")))(t)

	for name, lose := range map[string]func(block []byte) []byte{
		"1.blk": func(b []byte) []byte { clear(b[4096:8192]); return b }, // trimmed
		"3.blk": func(b []byte) []byte { return b[:firstRecordBytes(b)] },
		"4.blk": func(b []byte) []byte { return b },
	} {
		block := lose(must(os.ReadFile(filepath.Join(untrimmed, name)))(t))
		if err := os.WriteFile(filepath.Join(blocksOf(m.cfg.Dir), name), block, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if found := must(inspectStore(m.cfg, true))(t); found.Any() || len(jsfile.DamagedCopies(m.cfg.Dir)) > 0 {
		t.Errorf("%+v, and copies in %v", found.LostRecords, jsfile.DamagedCopies(m.cfg.Dir))
	}
	if left := must(filepath.Glob(filepath.Join(blocksOf(m.cfg.Dir), "*.blk")))(t); !slices.Equal(left, kept) {
		t.Errorf("the blocks are %v, want %v", left, kept)
	}
	until(t, "it runs again", m.revive)
	awaitFirst(9)
}

func TestInspectionFindsLostRecords(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m, _ := usedMember(t)
	original := folderAfterKill(t, m)
	change := func(f func([]byte) []byte) func(string) error {
		return func(file string) error { return os.WriteFile(file, f(must(os.ReadFile(file))(t)), 0o600) }
	}
	flip := func(at func(length int) int) func(string) error {
		return change(func(b []byte) []byte { b[at(len(b))] ^= 1; return b })
	}
	flipMiddle, flipLast := flip(func(n int) int { return n / 2 }), flip(func(n int) int { return n - 20 })
	dropRecord := change(func(b []byte) []byte {
		last := 0
		for next := 0; next < len(b); next += firstRecordBytes(b[next:]) {
			last = next
		}
		return b[:last]
	})
	empty := change(func([]byte) []byte { return nil })
	removeBlocks := func(file string) (err error) {
		for _, block := range must(filepath.Glob(filepath.Join(filepath.Dir(file), "*.blk")))(t) {
			err = errors.Join(err, os.Remove(block))
		}
		return err
	}
	tear := change(func(b []byte) []byte { return append(b, b[:100]...) })
	const (
		log, logSnapshot = "jetstream/SYS/_js_/S-*/msgs/*.blk", "jetstream/SYS/_js_/S-*/snapshots/*"
		blocks           = "jetstream/TIDEMARK/streams/*/msgs/"
	)
	for name, c := range map[string]struct {
		files      string // the last of them is changed
		change     func(file string) error
		unrecorded bool // the ends of the logs are not known
		damage     string
		torn       bool
	}{
		"intact":                     {files: log, change: func(string) error { return nil }},
		"an incomplete append":       {files: log, change: tear, torn: true},
		"a bit in the log":           {files: log, change: flipMiddle, unrecorded: true, damage: ".blk is invalid"},
		"a bit in its last record":   {files: log, change: flipLast, unrecorded: true, damage: ".blk is invalid"},
		"its last record is gone":    {files: log, change: dropRecord, damage: "had reached"},
		"its stream has more":        {files: log, change: empty, unrecorded: true, damage: "which has 14"},
		"its block is gone":          {files: log, change: os.Remove, damage: "had reached"},
		"its folder is gone":         {files: "jetstream/SYS/_js_/S-*", change: os.RemoveAll, torn: true},
		"its blocks' folder is gone": {files: "jetstream/SYS/_js_/S-*/msgs", change: os.RemoveAll, damage: "had reached"},
		"a bit in its snapshot":      {files: logSnapshot, change: flipMiddle, damage: "fails its checksum"},
		"its snapshot is empty":      {files: logSnapshot, change: empty, damage: "fails its checksum"},
		"its snapshot is gone":       {files: logSnapshot, change: os.Remove, unrecorded: true, damage: "lacks the entries from 1"},
		"a bit in a meta snapshot":   {files: "jetstream/SYS/_js_/_meta_/snapshots/*", change: flipMiddle, damage: "_meta_/snapshots/snap."},
		"the meta group is gone":     {files: "jetstream/SYS/_js_/_meta_", change: os.RemoveAll, damage: "_meta_ is missing"},
		"the first block is gone":    {files: blocks + "1.blk", change: os.Remove, damage: "lacks the messages"},
		"a block has lost a record":  {files: blocks + "1.blk", change: dropRecord, damage: "lacks the messages"},
		"a bit in a block":           {files: blocks + "1.blk", change: flipMiddle, damage: "lacks the messages"},
		"the log replays the rest":   {files: blocks + "*.blk", change: os.Remove},
		"the log replays a hole":     {files: blocks + "3.blk", change: dropRecord},
		"all blocks are gone":        {files: blocks + "1.blk", change: removeBlocks, damage: "lacks the messages"},
		"the record is damaged":      {files: logEndsFile, change: flip(func(int) int { return 40 })},
	} {
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(original)); err != nil {
			t.Fatal(err)
		}
		files := must(filepath.Glob(filepath.Join(dir, c.files)))(t)
		if len(files) == 0 {
			t.Fatalf("%s: there is no %s", name, c.files)
		}
		err := c.change(files[len(files)-1])
		if c.unrecorded {
			err = errors.Join(err, os.Remove(filepath.Join(dir, logEndsFile)))
		}
		found, inspectErr := inspectStore(config(dir), false)
		if err := errors.Join(err, inspectErr); err != nil || !strings.Contains(found.Damage, c.damage) || c.damage == "" && (found.Damage != "" || c.torn != found.Any()) {
			t.Errorf("%s: %+v, %v", name, found, err)
		}
	}
}
