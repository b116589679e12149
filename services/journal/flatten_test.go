package journal

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/ops"
)

// pausedFlatten is a flatten whose copying is held up after its first step.
type pausedFlatten struct {
	resume func()
	ended  <-chan error
}

// pauseFlatten starts a flatten of a clone, which is named clone and holds content, and
// returns while it copies. It is an operation, not a job: an older copy is known.
func pauseFlatten(t *testing.T, s *Service, at *sitetest.Site, d *directory, content []byte) pausedFlatten {
	t.Helper()
	create(t, d, "disk0", uint64(len(content)))
	dev := open(t, s, "vms/prod/disk0")
	for off := 0; off < len(content); off += 1 << 20 {
		write(t, dev, content[off:off+1<<20], uint64(off), false)
	}
	wantNil(t, dev.Close(t.Context()))
	must(t, at, d, api.SnapCreate, snapRequest("disk0", "safe"))
	must(t, at, d, api.SnapProtect, snapRequest("disk0", "safe"))
	must(t, at, d, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "safe", NewName: "clone"})
	register(t, s, d, "west.old", d.opened.Applier.Marks().Logged)
	copies, held, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	h := pausedFlatten{sync.OnceFunc(func() { close(held) }), ended}
	t.Cleanup(h.resume)
	told := false
	od := d.opened
	go func() {
		ended <- od.flatten(context.Background(), api.ImageRequest{Image: "clone"}, func(rpc.Progress) {
			if !told {
				told = true
				close(copies)
				<-held
			}
		})
	}()
	select {
	case <-copies:
	case err := <-ended:
		t.Fatalf("it ended before it could be held: %v", err)
	}
	return h
}

// While a flatten copies, which may take hours, other operations and an import are carried
// out, and the operation is seen to be unfinished.
func TestOperationsGoOnWhileAFlattenCopies(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	content := pattern(3, 12<<20)
	held := pauseFlatten(t, s, at, d, content)
	must(t, at, d, api.SnapCreate, snapRequest("clone", "during"))
	must(t, at, d, api.ImageRename, api.ImageNameRequest{Image: "clone", NewName: "own"})
	reply := must(t, at, d, api.JournalImport, api.JournalImportRequest{Entries: []api.ImportEntry{
		importOf(api.ImportEntry{Image: "disk0"}, events.Written{Image: 1, Data: []byte("abc")}),
	}})
	if reply.Refused != nil || reply.Executed != 1 {
		t.Errorf("an import meanwhile: %+v", reply)
	}
	left := d.opened.Store.Unfinished()
	if want := (events.ImageFlattened{Image: 2}); len(left) != 1 || left[0].Intent != want {
		t.Errorf("unfinished while it copies: %+v", left)
	}
	held.resume()
	wantNil(t, <-held.ended)
	check := func() {
		t.Helper()
		if got := infoOf(t, at, d, "own"); got.Parent != "" {
			t.Errorf("its parent is still %s", got.Parent)
		}
		if left := d.opened.Store.Unfinished(); len(left) != 0 {
			t.Errorf("unfinished: %+v", left)
		}
		dev := open(t, s, "vms/prod/own@during")
		if n := differing(read(t, dev, 0, len(content)), content); n != 0 {
			t.Errorf("%d bytes of the clone's snapshot differ", n)
		}
		wantNil(t, dev.Close(t.Context()))
	}
	check()
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	check()
}

// A flatten whose image is removed while it copies fails, and so says the journal.
func TestFlattenOfAnImageThatIsRemovedMeanwhile(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	held := pauseFlatten(t, s, at, d, pattern(3, 12<<20))
	must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "clone"})
	held.resume()
	if err := <-held.ended; fault.CodeOf(err) != fault.NotFound {
		t.Errorf("the flatten of what was removed: %v", err)
	}
	sitetest.Eventually(t, "nothing is unfinished", func() bool { return len(d.opened.Store.Unfinished()) == 0 })
	recorded := slices.ContainsFunc(journalOf(t, at, d), func(e logEntry) bool {
		f, ok := e.Event.(events.OperationFinished)
		return ok && f.Failure == string(fault.NotFound)
	})
	if !recorded {
		t.Error("the journal does not say that it failed")
	}
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	must(t, at, d, api.SnapUnprotect, snapRequest("disk0", "safe"))
}

// The finish of an operation is checked against what came between, also when that was
// answered before it was applied: it names the versions that are then the newest.
func TestFinishSeesWhatCameBetween(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 8<<20)
	od := d.opened
	for i := range 20 {
		_, err := od.operations.Run(t.Context(), ops.Operation{
			Isolation: ops.Shared,
			Intend: func() (events.Event, error) {
				return events.MetadataSet{Image: 1, Key: "k", Value: fmt.Sprint(i)}, nil
			},
			Work: func(ctx context.Context) error {
				_, err := od.snapshots.Create(ctx, snapRequest("disk0", fmt.Sprint("s", i)))
				return err
			},
		})
		wantNil(t, err)
	}
	if d.opened != od || od.ended() {
		t.Error("the directory has failed meanwhile")
	}
	if got := must(t, at, d, api.MetadataList, api.ImageRequest{Image: "disk0"}); got["k"] != "19" {
		t.Errorf("%v", got)
	}
}

// A flatten job is in the way of as little, and fails likewise.
func TestOperationsGoOnBesideAFlattenJob(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.clone("parent", "origin", "doomed")
	slowly := api.Pacing{Bandwidth: crawl}
	job, doomed := r.begin(api.ImagePull, api.PullRequest{Image: "clone", Pacing: slowly}), r.begin(api.ImagePull, api.PullRequest{Image: "doomed", Pacing: slowly})
	r.snap("clone", "during")
	r.put("clone", 0, 12)
	r.rename("clone", "own")
	r.do(api.ImageRemove, api.ImageRequest{Image: "doomed"})
	want := r.all()
	if doomed = r.ends(r.say(doomed, events.JobLimit), events.JobFailed); doomed.Code != fault.NotFound {
		t.Errorf("%+v", doomed)
	}
	r.ends(r.say(job, events.JobLimit), events.JobCompleted)
	r.do(api.SnapUnprotect, snapRequest("parent", "origin"))
	r.do(api.SnapRemove, snapRequest("parent", "origin"))
	r.do(api.ImageRemove, api.ImageRequest{Image: "parent"})
	r.restart()
	r.shows(want.without("parent", "parent@origin"))
}
