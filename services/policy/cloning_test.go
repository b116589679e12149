package policy_test

import (
	"context"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func cloneOf(source api.Directory, path string) api.Clone {
	return api.Clone{DirectoryName: dir("vms", path), Source: source.ID, At: api.ResolvedPoint{Position: events.At(1, 1), Time: 1}}
}

// withImage answers for a directory that holds an image, which a client has open while open is set.
func (w *world) withImage(d api.Directory, open *atomic.Bool) {
	w.t.Helper()
	stop, err := rpc.Serve(context.Background(), w.bus.Conn(), w.log,
		api.ImageList.Handle(d.ID, func(context.Context, api.Nothing) ([]api.Image, error) {
			return []api.Image{{Image: "disk"}}, nil
		}),
		api.SessionList.Handle(d.ID, func(context.Context, api.Nothing) (all []api.Session, _ error) {
			if open.Load() {
				all = append(all, api.Session{Image: "disk", Client: "guest"})
			}
			return all, nil
		}))
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(stop)
}

func TestDrillsAreHiddenFromPeersAndThrownAway(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "west")
	w.mirroredPool("vms")
	call(w, api.MirrorAdd, dir("vms", "/replica"))
	call(w, api.DirectoryCreate, dir("vms", "/own"))
	replica, own := w.awaitState(dir("vms", "/replica"), "mapped", events.Slave), w.awaitState(dir("vms", "/own"), "mapped", events.Master)
	call(w, api.DirectoryClone, cloneOf(replica, "/drill"))
	call(w, api.DirectoryClone, cloneOf(own, "/clone"))
	drill, clone := w.awaitState(dir("vms", "/drill"), "mapped", events.Master), w.awaitState(dir("vms", "/clone"), "mapped", events.Master)
	if drill.DrillSince == 0 || drill.ClonedFrom.Name != replica.Name || clone.DrillSince != 0 || clone.ClonedFrom.Name != own.Name {
		t.Errorf("the drill is %+v, the clone %+v", drill, clone)
	}
	told := call(w, api.SharedList.At("vms"), api.PoolFilter{Pool: "vms"})
	if len(told) != 3 || told[0].ID != clone.ID || told[0].ClonedFrom != nil || told[1].ID != own.ID {
		t.Errorf("peers are told %+v", told)
	}
	w.refused(fault.Exists, api.DirectoryClone, cloneOf(own, "/drill"))
	w.refused(fault.NotFound, api.DirectoryClone, cloneOf(api.Directory{ID: "none"}, "/other"))
	w.refused(fault.Usage, api.DirectoryClone, dir("vms", "/other"))

	var open atomic.Bool
	open.Store(true)
	w.withImage(drill, &open)
	w.withImage(clone, &open)
	forced := func(path string) api.Removal { return api.Removal{DirectoryName: dir("vms", path), Force: true} }
	w.refused(fault.Busy, api.DirectoryRemove, dir("vms", "/drill"), "disk by guest")
	w.refused(fault.Busy, api.DirectoryRemove, forced("/clone"), "disk by guest")
	open.Store(false)
	w.refused(fault.Busy, api.DirectoryRemove, dir("vms", "/clone"), "dir remove vms/clone --force")
	w.refused(fault.Busy, api.DirectoryRemove, forced("/own"), "for clones")
	call(w, api.DirectoryRemove, dir("vms", "/drill"))
	call(w, api.DirectoryRemove, forced("/clone"))
	for _, f := range w.facts(events.StreamDirectories) {
		if r, ok := f.(*events.DirectoryRemoved); ok && r.IfEmpty {
			t.Errorf("%+v", r)
		}
	}
}

func TestASourceStaysUntilItsCloneIsBuiltOrGivenUp(t *testing.T) {
	t.Parallel()
	w, h := startAll(t, "west")
	w.mirroredPool("vms")
	call(w, api.MirrorAdd, dir("vms", "/db"))
	source := w.awaitState(dir("vms", "/db"), "mapped", events.Slave)
	h.set(func(*events.AcquireRequested) error { return fault.New(fault.NoSpace, "no room") }, nil)
	call(w, api.DirectoryClone, cloneOf(source, "/then"))
	w.eventually("it fails", func() bool { return w.state(dir("vms", "/then")).Error.String() == "no room" })
	w.refused(fault.Busy, api.MirrorRemove, dir("vms", "/db"), "being cloned to vms/then")
	w.refused(fault.NotReady, api.MirrorDemote, dir("vms", "/then"), "not built")
	call(w, api.DirectoryRemove, dir("vms", "/then"))
	call(w, api.MirrorRemove, dir("vms", "/db"))
}
