package store

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

func TestEntryAcrossObjectsIsReadWhole(t *testing.T) {
	const border = 1 << 20
	r, err := Create(vfs.OS(), filepath.Join(t.TempDir(), "copy"), Identity{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	if err := r.catalogue.createImage(events.ImageCreated{Image: 1, Name: "a", Size: 2 * border, ObjectSize: border}, stamp{version: 1}); err != nil {
		t.Fatal(err)
	}
	img, _ := r.Image(1)
	var done atomic.Bool
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		defer done.Store(true)
		for n := range events.Position(50_000) {
			c, _ := changeOf(events.Written{Image: 1, Offset: border - 1, Data: []byte{byte(n), byte(n)}})
			img.stage(&c, n+2)
		}
	})
	for p := make([]byte, 2); !done.Load(); {
		if _, err := img.ReadAt(p, border-1); err != nil || p[0] != p[1] {
			t.Fatalf("read %v across the border: %v", p, err)
		}
	}
}
