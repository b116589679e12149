package usage

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

func TestFilesThatNoHostHasOpenAreAccountedFor(t *testing.T) {
	t.Parallel()
	const id, unit = "0123456789abcdef", 1 << 20
	name, data := events.DirectoryName{Pool: "vms", Path: "/a-b/c"}, t.TempDir()
	if err := os.Symlink(t.TempDir(), filepath.Join(data, "replicas")); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{
		"replicas/" + id + "/layers/1.img", "replicas/" + id + ".resync/meta.db", "replicas/" + id + ".fork/meta.db", "replicas/" + id + ".refused-1.2/meta.db",
		"nats/streams/" + events.JournalStream(name, id) + "/msgs/1.blk", "nats/streams/" + events.LocalStream(name, id) + "/msgs/1.blk",
		"nats/streams/" + events.KeptStream(name, id) + "/msgs/1.blk", "nats/front/" + events.JournalStream(name, id) + ".new",
		"nats/torn/" + events.JournalStream(name, id) + "-17/1.blk", "soft/" + id + "/1", "nats/streams/POOLS/msgs/1.blk", "notes.txt",
		"nats/aside/POOLS-17/msgs/1.blk", "nats/aside/POOLS-17/msgs/2.blk", "replicas/" + id + ".aside-17/meta.db",
	} {
		path := filepath.Join(data, file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, incompressible(unit), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Link(filepath.Join(data, "notes.txt"), filepath.Join(data, "twice.txt")); err != nil {
		t.Fatal(err)
	}
	m := newMeter(site.Node{Data: data}, func() map[string]host.CopyInfo { return nil })
	u, err := m.measure(t.Context(), api.UsageRequest{})
	if err != nil {
		t.Fatal(err)
	}
	got := map[api.CopyKind]uint64{"": u.OtherBytes / unit}
	for _, c := range u.Copies {
		if got[c.Kind] += c.UsedBytes / unit; c.ID != id {
			t.Errorf("%+v", c)
		}
	}
	if want := (map[api.CopyKind]uint64{"": 4, api.CopyClosed: 2, api.CopyStaging: 2, api.CopyKept: 1, api.CopyJournal: 5, api.CopySoftLog: 1}); !maps.Equal(got, want) {
		t.Errorf("MiB by kind: %v, want %v", got, want)
	}
	leftovers := map[string]uint64{}
	for folder, bytes := range u.Leftovers {
		leftovers[folder] = bytes / unit
	}
	want := map[string]uint64{"nats/aside/POOLS-17": 2, "nats/torn/" + events.JournalStream(name, id) + "-17": 1, "replicas/" + id + ".aside-17": 1}
	if !maps.Equal(leftovers, want) {
		t.Errorf("MiB left over: %v, want %v", leftovers, want)
	}

	m.turn <- struct{}{} // as if a measurement hung on its disk
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := m.measure(ctx, api.UsageRequest{}); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// incompressible returns bytes that take their full size on any file system.
func incompressible(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // it never fails
	return data
}
