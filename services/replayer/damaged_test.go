package replayer

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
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
		Assignment: events.Assignment{Operation: "5", Directory: p.id, Role: events.Slave, Epoch: 2},
		Pool:       "vms", Path: "/prod", Resync: resync, KeepRefused: keep,
	})
	if err == nil || !strings.Contains(err.Error(), " mirror resync --keep east vms/prod") || !strings.Contains(err.Error(), why) {
		p.t.Errorf("request %d: %v", resync, err)
	}
}

// A copy with damaged metadata is not opened, and its error names the command that repairs it. That command works.
// Nothing is rebuilt automatically, not even for an earlier request.
func TestResyncRepairsDamagedMetadata(t *testing.T) {
	sitetest.Long(t)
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

// What a primary's disk no longer gives is told of, once, and comes back from a replica, in the
// version that it has there.
func TestAPrimaryIsRepairedFromItsReplica(t *testing.T) {
	t.Parallel()
	const size = 8 << 20
	east, west := newPair(t)
	east.own("")
	must[api.Image](east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
	rng := rand.New(rand.NewPCG(7, 8))
	east.scribble(rng, "disk0", size, 60)
	must[[]api.Snapshot](east, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	east.scribble(rng, "disk0", size, 60)
	west.follow()
	west.sameAs(east)
	want := west.read("vms/prod/disk0")
	layers, err := filepath.Glob(filepath.Join(east.at.Node.ReplicaDir(east.id), "layers", "*.img"))
	if err != nil || len(layers) != 2 {
		t.Fatalf("layers %v, %v", layers, err)
	}
	for _, file := range layers {
		if err := os.Truncate(file, 1<<20); err != nil {
			t.Fatal(err)
		}
	}
	dev := east.open("vms/prod/disk0")
	defer func() { _ = dev.Close(context.Background()) }()
	for range 3 {
		if err := dev.ReadAt(t.Context(), make([]byte, size), 0); err == nil {
			t.Fatal("what is gone is read")
		}
	}
	if s := must[api.Status](east, api.DirectoryStatus, api.Nothing{}); s.ReadErrors < 3 || len(s.Unreadable) == 0 || s.Unreadable[0].Image != "disk0" {
		t.Errorf("status %+v", s.Damage)
	}
	sitetest.Eventually(t, "listeners are told", func() bool { return len(east.notes(events.ReadFailed)) == 1 })

	r := must[api.Repaired](east, api.ImageRepair, api.ImageRequest{Image: "disk0"})
	if r.Damaged == 0 || r.Repaired != r.Damaged || len(r.Left) > 0 {
		t.Errorf("%+v", r)
	}
	if !bytes.Equal(east.read("vms/prod/disk0"), want) {
		t.Error("it is not what the replica has")
	}
	if s := must[api.Status](east, api.DirectoryStatus, api.Nothing{}); len(s.Unreadable) > 0 {
		t.Errorf("still said to be damaged: %+v", s.Unreadable)
	}
	west.sameAs(east)
	if _, err := ask[api.Repaired](west, api.ImageRepair, api.ImageRequest{Image: "disk0"}); fault.CodeOf(err) != fault.NotPrimary {
		t.Errorf("at a replica: %v", err)
	}
}
