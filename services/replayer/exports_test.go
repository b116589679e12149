package replayer

import (
	"bytes"
	"os"
	"testing"
)

// A client that connects while a replica replays its journal waits, and then reads all of it.
func TestClientWaitsForTheReplay(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	west.stopFollowing()
	dir, checkpoint := west.at.Node.ReplicaDir(west.id), t.TempDir()
	if err := os.CopyFS(checkpoint, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	west.follow()
	written := bytes.Repeat([]byte("replayed"), 1<<20)
	east.write("disk0", written, 0)
	west.sameAs(east)
	west.stopFollowing()
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(checkpoint, dir); err != nil {
		t.Fatal(err)
	}

	west.follow()
	if !bytes.Equal(content(t, west.follower, "disk0", len(written)), written) {
		t.Error("the client does not read what the journal holds")
	}
}
