package store

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

func TestSnapshotKeepsTheNamesOfItsImage(t *testing.T) {
	o := ownerOfClone(t)
	image, _ := o.r.Image(1)
	name := image.Name()
	o.log(events.SnapshotsCreated{Name: "all", First: o.r.NextSnapshotID(), Images: []events.ImageID{1}, Group: true})
	o.log(events.ImageRenamed{Image: 1, From: name, To: "second"})
	o.log(events.ImageRenamed{Image: 1, From: "second", To: "third"})
	synced := withVault(o, vfs.OS(), time.Hour, func() {})
	synced.kill()
	dir := newDir(t)
	o.must(synced.v.Vault().Clone(t.Context(), synced.positions()[0], dir, cloneIdentity()))
	clone := reopen(t, vfs.OS(), dir)
	for what, st := range map[string]*Store{"the owner": o.r, "a copy, reopened": synced.v, "a clone": clone} {
		image, _ := st.Image(1)
		i := slices.IndexFunc(image.Bases(), func(s *Snapshot) bool { return s.Name() == "all" })
		if got := image.Bases()[i].ImageNames(); !slices.Equal(got, []string{name}) {
			t.Errorf("%s: %q, want %q", what, got, name)
		}
	}
	o.must(clone.Close())
}
