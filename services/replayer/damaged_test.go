package replayer

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// damageMetadata overwrites most of the metadata of a closed copy.
func (p *party) damageMetadata() {
	p.t.Helper()
	name := filepath.Join(p.at.Node.ReplicaDir(p.id), "meta.db")
	file, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		p.t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		p.t.Fatal(err)
	}
	if _, err := file.WriteAt(noise(int(info.Size())-100), 100); err != nil {
		p.t.Fatal(err)
	}
}

// refuses checks that a copy fails to open, with an error that names the remedy.
func (p *party) refuses(resync uint64, keep bool, why string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	_, err := p.follower.Acquire(ctx, &events.AcquireRequested{
		Operation: "5", Directory: p.id, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod", Resync: resync, KeepRefused: keep,
	})
	if err == nil || !strings.Contains(err.Error(), " mirror resync --keep east vms/prod") || !strings.Contains(err.Error(), why) {
		p.t.Errorf("request %d: %v", resync, err)
	}
}

// A copy with damaged metadata is not opened, and its error names the command that repairs it. That command works.
// Nothing is rebuilt automatically, not even for an earlier request.
func TestResyncRepairsDamagedMetadata(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := levelPair(t)
	for asked := range uint64(2) {
		west.stopFollowing()
		west.damageMetadata()
		west.refuses(asked, false, "metadata")
		west.restartFollower()
		west.refuses(asked, false, "metadata") // again, as policy does
		west.refuses(asked+1, true, "without --keep-refused")
		west.acquire(asked+1, false)
		west.sameAs(east)
		east.write("disk0", []byte("goes on"), 2<<20)
		west.sameAs(east)
		west.stopFollowing()
		west.acquire(asked+1, false) // it was carried out
		west.sameAs(east)
		if n := len(west.notes(events.ResyncEnded)); n != int(asked)+1 {
			t.Errorf("%d resyncs", n)
		}
	}
}

// A replica without its metadata is not mistaken for a new one. Its error names what is missing and the command that
// rebuilds it, and nothing is deleted before that. With its metadata back it continues.
func TestReplicaWithoutMetadataIsKept(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	dir := west.at.Node.ReplicaDir(west.id)
	meta, movedAway := filepath.Join(dir, "meta.db"), filepath.Join(sitetest.Folder(t), "meta.db")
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
	movedAway := filepath.Join(sitetest.Folder(t), "volume")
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
