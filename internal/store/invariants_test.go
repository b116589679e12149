package store

import (
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
)

func TestCheckpointRefusesBrokenReferences(t *testing.T) {
	t.Parallel()
	for want, breakIt := range map[string]func(*Store, *Image){
		"which a snapshot or another layer shows": func(st *Store, img *Image) { img.active = st.catalogue.closeLayer(img) },
		"is still referenced":                     func(st *Store, img *Image) { st.layers.drop(st.catalogue.closeLayer(img)) },
	} {
		dir := filepath.Join(sitetest.MemoryFolder(t), "r")
		st, j := create1(t, vfs.OS(), dir), backlog(rand.New(rand.NewPCG(1, 6)), 0)
		j.batch(events.Written{Image: 1, Data: []byte("kept")})
		if err := replay(st, j.messages); err != nil {
			t.Fatal(err)
		}
		mustCheckpoint(t, st)
		img, _ := st.Image(1)
		breakIt(st, img)
		if _, err := st.Checkpoint(t.Context()); err == nil || !strings.Contains(err.Error(), "broken invariant") || !strings.Contains(err.Error(), want) {
			t.Errorf("the checkpoint returns %v, want %q", err, want)
		}
		_ = st.Close() // it has failed
		img, _ = reopen(t, vfs.OS(), dir).Image(1)
		got := make([]byte, 4)
		if _, err := img.ReadAt(got, 0); err != nil || string(got) != "kept" {
			t.Errorf("after reopening, the image has %q: %v", got, err)
		}
	}
}
