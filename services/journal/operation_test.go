package journal

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

func snapRequest(image, snapshot string) api.SnapRequest {
	return api.SnapRequest{Image: image, Snapshot: snapshot}
}

// lastOf returns the start and the finish of the last operation in the log.
func lastOf(t *testing.T, all []logEntry) (start, finish logEntry) {
	t.Helper()
	for _, e := range all {
		switch e.Event.(type) {
		case events.OperationStarted:
			start, finish = e, logEntry{}
		case events.OperationFinished:
			finish = e
		}
	}
	return start, finish
}

// prepare makes an image with snapshots s1, safe and loose, the latter two protected, a
// clone of safe, and metadata, and writes over it.
func prepare(t *testing.T, s *Service, at *sitetest.Site, d *directory, was []byte) {
	t.Helper()
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	write(t, dev, was, 0, false)
	must(t, at, d, api.SnapCreate, snapRequest("disk0", "s1"))
	must(t, at, d, api.SnapCreate, snapRequest("disk0", "safe"))
	must(t, at, d, api.SnapProtect, snapRequest("disk0", "safe"))
	must(t, at, d, api.SnapCreate, snapRequest("disk0", "loose"))
	must(t, at, d, api.SnapProtect, snapRequest("disk0", "loose"))
	must(t, at, d, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "safe", NewName: "clone"})
	must(t, at, d, api.MetadataSet, api.MetadataRequest{Image: "disk0", Key: "old", Value: "v"})
	write(t, dev, pattern(77, len(was)), 0, false)
	wantNil(t, dev.Close(t.Context()))
}

// Each operation leaves exactly a start and a finish, is shown at once and after a
// restart, and another one works then. The same holds for one whose finish was lost with
// its owner: the next one finishes it.
func TestOperations(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	was := pattern(5, 200_000)
	for _, c := range operationCases(was) {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			at := sitetest.Start(t, "east")
			s, stop := start(t, at)
			d := acquire(t, s)
			prepare(t, s, at, d, was)
			before := len(journalOf(t, at, d))
			must(t, at, d, api.Retyped[any, any](c.request), c.body)
			all := journalOf(t, at, d)
			begun, ended := lastOf(t, all)
			finish, ok := ended.Event.(events.OperationFinished)
			if !ok || len(all) != before+2 || finish.Started != begun.position || finish.Failure != "" || len(ended.Before) == 0 {
				t.Errorf("%d entries more, %+v, %+v", len(all)-before, begun, ended)
			}
			c.check(t, s, at, d)
			stop()
			s, stop = start(t, at)
			d = acquire(t, s)
			c.check(t, s, at, d)
			must(t, at, d, api.Retyped[any, any](c.live), c.again)
			stop()
		})
		t.Run("unfinished "+c.name, func(t *testing.T) { unfinished(t, c, was, false) })
	}
	t.Run("demoted", func(t *testing.T) { unfinished(t, operationCases(was)[0], was, true) })
}

// unfinished has an owner start an operation and die, and the next owner finish it.
func unfinished(t *testing.T, c operationCase, was []byte, demote bool) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	prepare(t, s, at, d, was)
	od := d.opened
	var intent events.Event
	od.operations.SetAllow(func(e events.Event) error {
		intent = e
		return fault.New(fault.Internal, "caught")
	})
	if _, err := call(t, at, d, api.Retyped[any, any](c.request), c.body); err == nil || intent == nil {
		t.Fatalf("not caught: %v, %v", intent, err)
	}
	if _, err := od.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: intent}}); err != nil {
		t.Fatal(err)
	}
	if demote {
		release(t, s, d, true)
		all := journalOf(t, at, d)
		if _, ended := lastOf(t, all); ended.Event == nil {
			t.Error("demoted with an operation unfinished")
		}
		return
	}
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	if left := d.opened.Store.Unfinished(); len(left) != 0 {
		t.Errorf("unfinished: %+v", left)
	}
	c.check(t, s, at, d)
	must(t, at, d, api.Retyped[any, any](c.live), c.again)
}

// An operation that cannot be any more when its owner is back is finished with the error, and
// changes nothing. A finish without a start changes nothing.
func TestUnfinishedOperationFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	prepare(t, s, at, d, pattern(1, 4096))
	w := d.opened.writer
	for _, e := range []events.Event{
		events.OperationStarted{Intent: events.SnapshotRemoved{Image: 1, Snapshot: 2}}, // it is protected
		events.OperationFinished{Started: events.At(1, 1)},
	} {
		if _, err := w.LogSafe(events.Entry{Event: e}); err != nil {
			t.Fatal(err)
		}
	}
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	begun, ended := lastOf(t, journalOf(t, at, d))
	finish, _ := ended.Event.(events.OperationFinished)
	if finish.Started != begun.position || finish.Failure != string(fault.Busy) || len(ended.Before) != 0 {
		t.Errorf("%+v ended by %+v", begun, ended)
	}
	if left := d.opened.Store.Unfinished(); len(left) != 0 {
		t.Errorf("unfinished: %+v", left)
	}
	if got := snapshotsOf(t, at, d, "disk0"); !got["safe"].Protected {
		t.Errorf("%+v", got)
	}
}

// A refused operation leaves nothing in the log; each refusal has its code.
func TestRefusedOperations(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	d := acquire(t, s)
	prepare(t, s, at, d, pattern(1, 4096))
	dev := open(t, s, "vms/prod/disk0")
	snap := open(t, s, "vms/prod/disk0@s1")
	before := len(journalOf(t, at, d))
	for _, c := range []struct {
		request api.Declaration
		body    any
		code    fault.Code
	}{
		{api.SnapCreate, snapRequest("disk0", "s1"), fault.Exists},
		{api.SnapCreate, snapRequest("disk0", "a/b"), fault.Usage},
		{api.SnapCreate, snapRequest("disk1", "s1"), fault.NotFound},
		{api.SnapRemove, snapRequest("disk0", "s1"), fault.Busy}, // open
		{api.SnapRemove, snapRequest("disk0", "safe"), fault.Busy},
		{api.SnapRemove, snapRequest("disk0", "s9"), fault.NotFound},
		{api.SnapRemove, snapRequest("", "s9"), fault.NotFound},
		{api.SnapUnprotect, snapRequest("disk0", "safe"), fault.Busy}, // has a clone
		{api.SnapRollback, snapRequest("disk0", "s1"), fault.Busy},    // open for writing
		{api.SnapRename, api.SnapRenameRequest{Image: "disk0", Snapshot: "s1", NewName: "safe"}, fault.Exists},
		{api.SnapLimit, api.SnapLimitRequest{Image: "disk0", Limit: 1}, fault.Usage},
		{api.ImageRemove, api.ImageRequest{Image: "disk0"}, fault.Busy},
		{api.ImageRename, api.ImageNameRequest{Image: "disk0", NewName: "clone"}, fault.Exists},
		{api.ImageLink, api.ImageNameRequest{Image: "disk0", NewName: ".."}, fault.Usage},
		{api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "s1", NewName: "c2"}, fault.Busy},
		{api.ImageFlatten, api.ImageRequest{Image: "disk0"}, fault.Usage},
		{api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: "journaling"}, fault.Usage},
		{api.MetadataUnset, api.MetadataRequest{Image: "disk0", Key: "none"}, fault.NotFound},
		{api.MetadataSet, api.MetadataRequest{Image: "disk0", Key: ""}, fault.Usage},
		{api.ImageFill, api.ImageFillRequest{Image: "disk0", Offset: 0, Length: 5, Pattern: []byte("ab")}, fault.Usage},
		{api.ImageFill, api.ImageFillRequest{Image: "disk0", Offset: 8 << 20, Length: 2, Pattern: []byte("ab")}, fault.Usage},
		{api.ImageFill, api.ImageFillRequest{Image: "disk0", Offset: 1 << 63, Length: 1 << 63, Pattern: []byte("ab")}, fault.Usage},
		{api.ImageCompare, api.ImageCompareRequest{Image: "disk0", Compare: []byte("a"), Data: []byte("ab")}, fault.Usage},
		{api.ImageCompare, api.ImageCompareRequest{Image: "disk0", Compare: []byte("never there"), Data: []byte("11 bytes ab")}, fault.VersionMismatch},
		// The entry carries both buffers, so half as much fits.
		{api.ImageCompare, api.ImageCompareRequest{Image: "disk0", Compare: make([]byte, events.ComparedMax+1), Data: make([]byte, events.ComparedMax+1)}, fault.Usage},
		{api.JournalDisconnect, api.JournalFollowerRequest{Follower: "west.node"}, fault.NotFound},
		{api.JournalDisconnect, api.JournalFollowerRequest{}, fault.Usage},
	} {
		if _, err := call(t, at, d, api.Retyped[any, any](c.request), c.body); fault.CodeOf(err) != c.code {
			t.Errorf("%s %+v: %v, not %s", c.request, c.body, err, c.code)
		}
	}
	if n := len(journalOf(t, at, d)) - before; n != 0 {
		t.Errorf("refused operations left %d entries", n)
	}
	wantNil(t, dev.Close(t.Context()), snap.Close(t.Context()))
	must(t, at, d, api.SnapRollback, snapRequest("disk0", "s1"))
	must(t, at, d, api.SnapRemove, snapRequest("disk0", "s1"))
}

func TestDirectoryIsRolledBackWholeOrNotAtAll(t *testing.T) {
	r := newJobRig(t)
	for _, image := range []string{"a", "b"} {
		create(t, r.d, image, piece)
	}
	r.snap("", "s")
	r.write("a", 0, []byte("later"))
	r.write("b", 0, []byte("later"))
	later := r.all()

	writer := open(t, r.s, "vms/prod/b")
	r.refused(fault.Busy, "no image was rolled back", api.SnapRollback, snapRequest("", "s"))
	wantNil(t, writer.Close(t.Context()))
	r.shows(later)

	r.do(api.SnapRollback, snapRequest("", "s"))
	if r.content("a")[0] != 0 || r.content("b")[0] != 0 {
		t.Error("a later write is left")
	}
}

// One operation at a time: those that wait beyond a bound are refused, not queued.
func TestOperationsWaitInABoundedQueue(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 8<<20)
	od := d.opened
	begun, release := make(chan struct{}), make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		err := od.operations.OnImage(t.Context(), ops.Operation{Isolation: ops.Shared}, "disk0", func(image *store.Image) (events.Event, error) {
			close(begun)
			<-release
			return events.MetadataSet{Image: image.ID(), Key: "k", Value: "first"}, nil
		})
		wantNil(t, err)
	})
	<-begun
	for i := range ops.QueueMax - 1 {
		running.Go(func() {
			err := od.images.SetMetadata(t.Context(), api.MetadataRequest{Image: "disk0", Key: fmt.Sprint(i)})
			if err != nil {
				t.Errorf("an operation that waited: %v", err)
			}
		})
	}
	sitetest.Eventually(t, "all wait", func() bool { return od.operations.Queued() == ops.QueueMax })
	if err := od.images.SetMetadata(t.Context(), api.MetadataRequest{Image: "disk0", Key: "k"}); fault.CodeOf(err) != fault.Busy {
		t.Errorf("one too many: %v", err)
	}
	close(release)
	running.Wait()
	if n := len(must(t, at, d, api.MetadataList, api.ImageRequest{Image: "disk0"})); n != ops.QueueMax {
		t.Errorf("%d keys", n)
	}
}

// An operation that was refused because the log was full in its middle stays refused: what
// is written and flushed afterwards is not undone by a restart that finds only its start.
func TestRefusedOperationStaysRefused(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	cut := &breakAt{refused: func() {}}
	guarded(t, at, cut.guard, nil)
	s, stop := start(t, at)
	d := acquire(t, s)
	prepare(t, s, at, d, pattern(1, 4096))
	d.opened.writer.SetFullTimeout(0)
	cut.arm(2)
	_, err := call(t, at, d, api.SnapRollback, snapRequest("disk0", "s1"))
	if fault.CodeOf(err) != fault.NoSpace {
		t.Fatalf("rollback with a full log: %v", err)
	}
	cut.arm(0)
	want := pattern(2, 4096)
	write(t, open(t, s, "vms/prod/disk0"), want, 0, true)
	wantNil(t, d.opened.Applier.Drain(t.Context()))
	if left := d.opened.Store.Unfinished(); len(left) != 0 {
		t.Errorf("a write went ahead of the end of %+v", left)
	}
	stop()
	s, _ = start(t, at)
	acquire(t, s)
	if got := read(t, open(t, s, "vms/prod/disk0"), 0, len(want)); !bytes.Equal(got, want) {
		t.Errorf("%d bytes of a flushed write are gone", differing(got, want))
	}
}

// An operation that has only started when the directory closes has not failed: the next opening finishes it.
func TestInterruptedOperationIsLeftToTheNextOpening(t *testing.T) {
	t.Parallel()
	at, _, d, stop := owning(t, 8<<20)
	_, err := d.opened.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: events.MetadataSet{Image: 1, Key: "k", Value: "v"}}})
	wantNil(t, err)
	stop()
	for _, e := range journalOf(t, at, d) {
		if f, ok := e.Event.(events.OperationFinished); ok && f.Failure != "" {
			t.Errorf("the end of the life became a failure: %+v", f)
		}
	}
	s, _ := start(t, at)
	d = acquire(t, s)
	if left := d.opened.Store.Unfinished(); len(left) != 0 {
		t.Errorf("unfinished: %+v", left)
	}
	if image, _ := d.opened.Store.Lookup("disk0"); image.Metadata()["k"] != "v" {
		t.Error("what was started did not come true")
	}
}

// operationCase is one kind of operation.
type operationCase struct {
	name    string
	request api.Declaration
	body    any
	check   func(t *testing.T, s *Service, at *sitetest.Site, d *directory)
	live    api.Declaration // the request that undoes or repeats it after a restart
	again   any
}

func infoOf(t *testing.T, at *sitetest.Site, d *directory, image string) api.Image {
	t.Helper()
	return must(t, at, d, api.ImageInfo, api.ImageRequest{Image: image})
}

func snapshotsOf(t *testing.T, at *sitetest.Site, d *directory, image string) map[string]api.Snapshot {
	t.Helper()
	all := map[string]api.Snapshot{}
	for _, s := range must(t, at, d, api.SnapList, api.ImageRequest{Image: image}) {
		all[s.Snapshot] = s
	}
	return all
}

func operationCases(was []byte) []operationCase {
	type env struct {
		t  *testing.T
		s  *Service
		at *sitetest.Site
		d  *directory
	}
	check := func(what string, ok func(env) bool) func(*testing.T, *Service, *sitetest.Site, *directory) {
		return func(t *testing.T, s *Service, at *sitetest.Site, d *directory) {
			t.Helper()
			if !ok(env{t, s, at, d}) {
				t.Errorf("not so: %s", what)
			}
		}
	}
	return []operationCase{
		{
			"snapshot create", api.SnapCreate, snapRequest("disk0", "s2"),
			check("s2 is there", func(e env) bool { return snapshotsOf(e.t, e.at, e.d, "disk0")["s2"].Position != 0 }),
			api.SnapCreate, snapRequest("disk0", "s3"),
		}, {
			"snapshot protect", api.SnapProtect, snapRequest("disk0", "s1"),
			check("s1 is protected", func(e env) bool { return snapshotsOf(e.t, e.at, e.d, "disk0")["s1"].Protected }),
			api.SnapUnprotect, snapRequest("disk0", "s1"),
		}, {
			"snapshot unprotect", api.SnapUnprotect, snapRequest("disk0", "loose"),
			check("loose is not protected", func(e env) bool { return !snapshotsOf(e.t, e.at, e.d, "disk0")["loose"].Protected }),
			api.SnapProtect, snapRequest("disk0", "loose"),
		}, {
			"snapshot rename", api.SnapRename,
			api.SnapRenameRequest{Image: "disk0", Snapshot: "s1", NewName: "old"},
			check("s1 is old", func(e env) bool { return snapshotsOf(e.t, e.at, e.d, "disk0")["old"].ID == 1 }),
			api.SnapRename,
			api.SnapRenameRequest{Image: "disk0", Snapshot: "old", NewName: "s1"},
		}, {
			"snapshot rollback", api.SnapRollback, snapRequest("disk0", "s1"),
			check("the content is that of s1", func(e env) bool {
				return bytes.Equal(read(e.t, open(e.t, e.s, "vms/prod/disk0"), 0, len(was)), was)
			}),
			api.SnapCreate, snapRequest("disk0", "s2"),
		}, {
			"snapshot remove", api.SnapRemove, snapRequest("disk0", "s1"),
			check("s1 is gone", func(e env) bool { return snapshotsOf(e.t, e.at, e.d, "disk0")["s1"].ID == 0 }),
			api.SnapCreate, snapRequest("disk0", "s1"),
		}, {
			"rename", api.ImageRename,
			api.ImageNameRequest{Image: "disk0", NewName: "disk9"},
			check("disk9 is there", func(e env) bool { return infoOf(e.t, e.at, e.d, "disk9").ID == 1 }),
			api.ImageRename,
			api.ImageNameRequest{Image: "disk9", NewName: "disk0"},
		}, {
			"resize", api.ImageResize,
			api.ImageResizeRequest{Image: "disk0", Size: 5 << 20, AllowShrink: true},
			check("the size is 5 MiB", func(e env) bool { return infoOf(e.t, e.at, e.d, "disk0").Size == 5<<20 }),
			api.ImageResize,
			api.ImageResizeRequest{Image: "disk0", Size: 9 << 20},
		}, {
			"features", api.ImageFeature,
			api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureReadOnly, Enabled: true},
			check("disk0 is read-only", func(e env) bool {
				return infoOf(e.t, e.at, e.d, "disk0").ReadOnly && open(e.t, e.s, "vms/prod/disk0").Info().ReadOnly
			}),
			api.ImageFeature,
			api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureReadOnly},
		}, {
			"metadata set", api.MetadataSet,
			api.MetadataRequest{Image: "disk0", Key: "k", Value: "v"},
			check("k is v", func(e env) bool {
				return must(e.t, e.at, e.d, api.MetadataList, api.ImageRequest{Image: "disk0"})["k"] == "v"
			}),
			api.MetadataSet,
			api.MetadataRequest{Image: "disk0", Key: "k", Value: "w"},
		}, {
			"metadata remove", api.MetadataUnset,
			api.MetadataRequest{Image: "disk0", Key: "old"},
			check("old is gone", func(e env) bool {
				return len(must(e.t, e.at, e.d, api.MetadataList, api.ImageRequest{Image: "disk0"})) == 0
			}),
			api.MetadataSet,
			api.MetadataRequest{Image: "disk0", Key: "old", Value: "w"},
		}, {
			"snapshot limit", api.SnapLimit,
			api.SnapLimitRequest{Image: "disk0", Limit: 3},
			check("the limit is 3", func(e env) bool {
				_, err := call(e.t, e.at, e.d, api.SnapCreate, snapRequest("disk0", "s9"))
				return infoOf(e.t, e.at, e.d, "disk0").SnapshotLimit == 3 && err != nil
			}),
			api.SnapLimit,
			api.SnapLimitRequest{Image: "disk0"},
		}, {
			"link", api.ImageLink,
			api.ImageNameRequest{Image: "disk0", NewName: "also"},
			check("also is disk0", func(e env) bool { return infoOf(e.t, e.at, e.d, "also").ID == 1 }),
			api.ImageRemove,
			api.ImageRequest{Image: "disk0"},
		}, {
			"clone", api.ImageClone,
			api.ImageCloneRequest{Image: "disk0", Snapshot: "safe", NewName: "clone2"},
			check("clone2 stands on disk0@safe", func(e env) bool { return infoOf(e.t, e.at, e.d, "clone2").Parent == "disk0@safe" }),
			api.ImageRemove,
			api.ImageRequest{Image: "clone2"},
		},
	}
}

// TestNewNamesDoNotLookLikeOthers: a request for a confusable name is refused. An entry with such a name, as from a
// site without that rule, is applied, and the image is reachable under its exact spelling.
func TestNewNamesDoNotLookLikeOthers(t *testing.T) {
	t.Parallel()
	_, _, d, _ := owning(t, 1<<20)
	od, ctx := d.opened, t.Context()
	const composed, decomposed = "Pr\u00fcfung", "Pru\u0308fung"
	snap := func(name string) error {
		_, err := od.snapshots.Create(ctx, api.SnapRequest{Image: "disk0", Snapshot: name})
		return err
	}
	create := func(name string) error {
		return od.images.Create(ctx, api.ImageCreateRequest{Image: name, Size: 1 << 20})
	}
	for _, err := range []error{create(composed), snap(composed)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for what, err := range map[string]error{
		"create": create(decomposed), "snapshot": snap(decomposed),
		"link":   od.images.Link(ctx, api.ImageNameRequest{Image: "disk0", NewName: decomposed}),
		"rename": od.images.Rename(ctx, api.ImageNameRequest{Image: "disk0", NewName: decomposed}),
	} {
		if fault.CodeOf(err) != fault.Exists {
			t.Errorf("%s: %v", what, err)
		}
	}
	_, err := od.operations.Run(ctx, ops.Operation{Isolation: ops.Shared, Intend: func() (events.Event, error) {
		return events.ImageCreated{Image: od.Store.NextImageID(), Name: decomposed, Size: 1 << 20, ObjectSize: 4 << 20}, nil
	}})
	if err != nil {
		t.Fatalf("an entry with such a name: %v", err)
	}
	for _, name := range []string{composed, decomposed} {
		if err := od.images.Remove(ctx, api.ImageRequest{Image: name}); err != nil {
			t.Errorf("remove %+q: %v", name, err)
		}
	}
	if err := errors.Join(create(composed), od.images.Rename(ctx, api.ImageNameRequest{Image: composed, NewName: decomposed})); err != nil {
		t.Errorf("an image gets its own name in other characters: %v", err)
	}
}

// The next opening admits followers before it finishes operations, and those lack the parcel.
func TestUnfinishedFillFails(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	od, intent := acquire(t, s).opened, events.ImageFilled{Image: 1, Size: 4096, Parcel: 1}
	parcel, err := od.Store.NewParcel(intent, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(od.images.Create(t.Context(), api.ImageCreateRequest{Image: "a", Size: 4096, ObjectSize: 1 << 20}), parcel.Seal()); err != nil {
		t.Fatal(err)
	}
	if _, err := od.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: intent}}); err != nil {
		t.Fatal(err)
	}
	stop()
	s, _ = start(t, at)
	begun, ended := lastOf(t, journalOf(t, at, acquire(t, s)))
	if ended.Event != (events.OperationFinished{Started: begun.position, Failure: string(fault.Busy)}) {
		t.Errorf("%+v ended by %+v", begun, ended)
	}
}
