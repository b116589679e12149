package jsfile

import (
	"bytes"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Compaction purges single subjects of a control stream.
func TestPurgedMessagesAreNoGap(t *testing.T) {
	for missing, lost := range map[gap]bool{{3, 4}: false, {3, 5}: true, {2, 4}: true} {
		log := &raftLog{first: 1, last: 9, snapshotted: 9, deleted: []iter.Seq[uint64]{slices.Values([]uint64{3, 4})}}
		if log.compare(&streamSpan{last: 9, gaps: []gap{missing}}, t.TempDir()); (log.damage != "") != lost {
			t.Errorf("%v: %q", missing, log.damage)
		}
	}
}

// A server lists the messages that it has dropped as deleted, in its next snapshot.
func TestDeletedMessagesOfAJournalAreLost(t *testing.T) {
	log := &raftLog{first: 1, last: 9, snapshotted: 9, deleted: []iter.Seq[uint64]{slices.Values([]uint64{3, 4})}}
	if log.compare(&streamSpan{last: 9, gaps: []gap{{3, 4}}}, filepath.Join(t.TempDir(), testJournal)); log.damage == "" {
		t.Error("the gap is no damage")
	}
}

func TestDeletedFoldersAreNoticed(t *testing.T) {
	dir := t.TempDir()
	for _, group := range []string{"reset", "emptied"} {
		if err := os.MkdirAll(filepath.Join(RaftFolder(dir), group, blocksFolder), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	deleted := WatchFolders(dir).Deleted(map[string]uint64{"reset": 0, "emptied": 1, "gone": 0})
	if slices.Sort(deleted); !slices.Equal(deleted, []string{filepath.Join(RaftFolder(dir), "emptied"), filepath.Join(RaftFolder(dir), "gone")}) {
		t.Error(deleted)
	}
}

func TestFolderWatchNoticesChangesToWhatItRemembers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	log, stream := GroupFolder(dir, "group"), StreamFolder(dir, testJournal)
	blocks, watch := blocksOf(log), WatchFolders(dir)
	after := func(change string, err error, want ...string) {
		t.Helper()
		if got := watch.Deleted(map[string]uint64{"group": 1}); err != nil || !slices.Equal(got, want) {
			t.Fatalf("after %s (%v): %q are deleted, want %q", change, err, got, want)
		}
	}
	config := []byte(`{"metadata":{"type":"stream","stream":"` + testJournal + `"}}`)
	after("a new log", errors.Join(os.MkdirAll(blocks.dir, 0o700), os.WriteFile(blocks.path(1), nil, 0o600)))
	after("a new stream", errors.Join(os.MkdirAll(blocksOf(stream).dir, 0o700), os.WriteFile(filepath.Join(log, configFile), config, 0o600)))
	after("a compaction", os.Rename(blocks.path(1), blocks.path(2)))
	after("the loss of the block", os.Remove(blocks.path(2)), log)
	after("no change", nil, log)
	after("a new block", os.WriteFile(blocks.path(3), nil, 0o600))
	after("the loss of the stream", os.RemoveAll(stream), stream)
	after("the loss of the log", os.RemoveAll(log), log, stream)
}

func TestRaftLogIsCopiedFromItsDamageOn(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	blocks := filepath.Join(StoreFolder(dir), "SYS", "_js_", "S-R3F-x", "msgs")
	if err := errors.Join(os.MkdirAll(blocks, 0o700),
		os.WriteFile(filepath.Join(blocks, "1.blk"), bytes.Repeat([]byte("damage"), 10), 0o600),
		os.WriteFile(filepath.Join(blocks, "2.blk"), nil, 0o600), // valid
	); err != nil {
		t.Fatal(err)
	}
	err := storeIn(dir).Check()
	if copies, _ := filepath.Glob(filepath.Join(dir, damagedFolder, "S-R3F-x", "*.blk")); len(copies) != 2 || err != nil {
		t.Errorf("the copies are %q: %v", copies, err)
	}
}
