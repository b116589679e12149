package replayer

import (
	"os"
	"path/filepath"
	"testing"
)

// A replica without its metadata is not mistaken for a new one. Its error names what is missing and the command that
// rebuilds it, and nothing is deleted before that. With its metadata back it continues.
func TestReplicaWithoutMetadataIsKept(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	dir := west.at.Node.ReplicaDir(west.id)
	meta, movedAway := filepath.Join(dir, "meta.db"), filepath.Join(t.TempDir(), "meta.db")
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	west.stopFollowing()
	move(meta, movedAway)
	for range 2 {
		west.refuses(0, false, "metadata of the copy are missing")
	}
	if layers, err := os.ReadDir(filepath.Join(dir, "layers")); err != nil || len(layers) == 0 {
		t.Fatalf("%d layers are left, %v", len(layers), err)
	}
	move(movedAway, meta)
	east.write("disk0", []byte("goes on"), 2<<20)
	west.follow()
	west.sameAs(east)

	west.stopFollowing()
	move(meta, movedAway)
	west.refuses(0, false, "metadata of the copy are missing")
	west.acquire(1, false) // as the error says
	west.sameAs(east)
}

// While a replica's folder is not there, its journal, from which it could go on, stays: a primary
// that dies meanwhile takes nothing with it.
func TestJournalOfAMissingCopyIsKept(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	east.write("disk0", []byte("received"), 2<<20)
	west.sameAs(east)
	west.stopFollowing()
	dir := west.at.Node.ReplicaDir(west.id)
	movedAway := filepath.Join(t.TempDir(), "volume")
	if err := os.Rename(dir, movedAway); err != nil {
		t.Fatal(err)
	}
	east.stop()
	west.follow()
	west.stopFollowing()
	if err := os.RemoveAll(dir); err != nil { // what was begun where the volume should be
		t.Fatal(err)
	}
	if err := os.Rename(movedAway, dir); err != nil {
		t.Fatal(err)
	}
	west.follow()
	if got := string(content(t, west.follower, "disk0", 8<<20)[2<<20:][:8]); got != "received" {
		t.Errorf("the replica holds %q", got)
	}
}
