package replayer

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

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
