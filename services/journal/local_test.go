package journal

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/writer"
)

const localExport = "vms/prod/disk0"

func setFeature(t *testing.T, d *directory, feature string, on bool) error {
	t.Helper()
	return d.opened.images.ChangeFeature(t.Context(), api.ImageFeatureRequest{Image: "disk0", Feature: feature, Enabled: on}, func(rpc.Progress) {})
}

// fillDisk writes data to disk0, across the border of two objects, and returns what checks that they are there.
func fillDisk(t *testing.T, s *Service) (demand func(*Service)) {
	t.Helper()
	const offset = 3<<20 + 100
	data, dev := pattern(7, 2<<20), open(t, s, localExport)
	write(t, dev, data, offset, false)
	wantNil(t, dev.Close(t.Context()))
	return func(s *Service) {
		t.Helper()
		dev := open(t, s, localExport)
		if !bytes.Equal(read(t, dev, offset, len(data)), data) {
			t.Error("the image lacks what was written")
		}
		wantNil(t, dev.Close(t.Context()))
	}
}

func demandCode(t *testing.T, want fault.Code, errs ...error) {
	t.Helper()
	for i, err := range errs {
		if err == nil || fault.CodeOf(err) != want {
			t.Errorf("request %d: %v, want %s", i, err, want)
		}
	}
}

func hasLocalJournal(t *testing.T, d *directory) bool {
	t.Helper()
	folder, _ := d.dir.Local().Exists()
	_, err := d.deps.Bus.State(t.Context(), d.dir.Local().Stream)
	return folder || err == nil
}

func TestLocalImageFollowsOperations(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	od, ctx := d.opened, t.Context()
	demand := fillDisk(t, s)
	must(t, at, d, api.SnapCreate, api.SnapRequest{Snapshot: "before"})
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	_, err := od.snapshots.Create(ctx, api.SnapRequest{Image: "disk0", Snapshot: "after"})
	demandCode(t, fault.Busy, err, od.snapshots.Rollback(ctx, api.SnapRequest{Image: "disk0", Snapshot: "before"}))

	wantNil(t, od.images.Resize(ctx, api.ImageResizeRequest{Image: "disk0", Size: 16 << 20}),
		od.ranges.Fill(ctx, api.ImageFillRequest{Image: "disk0", Offset: 12 << 20, Length: 4096, Pattern: []byte{1}}),
		od.ranges.Compare(ctx, api.ImageCompareRequest{Image: "disk0", Offset: 12 << 20, Compare: []byte{1}, Data: []byte{2}}), od.Applier.Drain(ctx))
	if used := od.Store.Images()[0].UsedBytes; used != 0 {
		t.Errorf("%d bytes are mirrored", used)
	}
	if used := od.catalog().Images()[0].UsedBytes; used < 2<<20 {
		t.Errorf("the image is said to use %d bytes", used)
	}
	dev := open(t, s, localExport)
	wantNil(t, setFeature(t, d, events.FeatureReadOnly, true))
	demandCode(t, fault.ReadOnly, <-later(t, dev, []byte{1}, 0, false), setFeature(t, d, events.FeatureLocal, false))
	demand(s)
	wantNil(t, dev.Close(ctx), od.snapshots.Remove(ctx, api.SnapRequest{Snapshot: "before"}), od.images.Remove(ctx, api.ImageRequest{Image: "disk0"}))
	if hasLocalJournal(t, d) {
		t.Error("the local journal outlasts its last image")
	}
}

func TestNothingChangesAnImageThatMoves(t *testing.T) {
	t.Parallel()
	_, s, d, _ := owning(t, 8<<20)
	od, ctx, demand := d.opened, t.Context(), fillDisk(t, s)
	meanwhile := sync.OnceFunc(func() {
		_, err := s.Exports().Open(ctx, localExport)
		demandCode(t, fault.Busy, err, od.images.Remove(ctx, api.ImageRequest{Image: "disk0"}), setFeature(t, d, events.FeatureLocal, false),
			od.images.Resize(ctx, api.ImageResizeRequest{Image: "disk0", Size: 16 << 20}), setFeature(t, d, events.FeatureReadOnly, true))
		create(t, d, "other", 1<<20)
	})
	wantNil(t, od.images.ChangeFeature(ctx, api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureLocal, Enabled: true}, func(rpc.Progress) { meanwhile() }))
	demand(s)
	if len(od.Store.Images()) != 2 {
		t.Error("nothing was tried during the move")
	}
}

// TestMoveIsCutShort closes the directory after a move has copied the content, before and after its operation has
// started.
func TestMoveIsCutShort(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ toLocal, started bool }{{true, false}, {true, true}, {false, false}, {false, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			at, s, d, stop := owning(t, 8<<20)
			demand := fillDisk(t, s)
			wantNil(t, setFeature(t, d, events.FeatureLocal, !c.toLocal))
			d.opened.operations.SetAllow(func(intent events.Event) (err error) {
				if c.started {
					_, err = d.opened.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: intent}})
				}
				if !c.started || !c.toLocal { // else it goes on, as when a full journal has refused the finish
					d.opened.writer.Reject(writer.ErrClosed)
				}
				return cmp.Or[error](err, writer.ErrClosed)
			})
			demandCode(t, fault.NotReady, setFeature(t, d, events.FeatureLocal, c.toLocal))
			stop()

			s, _ = start(t, at)
			d = acquire(t, s)
			demand(s)
			local := c.toLocal == c.started
			sitetest.Eventually(t, "the content is in one place", func() bool {
				image := d.opened.Store.Images()[0]
				return image.Local() == local && (image.UsedBytes == 0) == local && hasLocalJournal(t, d) == local
			})
		})
	}
}

func TestLostLocalJournalHoldsUpNoOtherImage(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	create(t, d, "other", 1<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	demand := fillDisk(t, s)
	_, err := call(t, at, d, api.JournalResetLocal, api.Nothing{})
	demandCode(t, fault.Busy, err)
	stop()
	wantNil(t, at.Bus.RemoveLog(t.Context(), d.dir.Local().Stream))

	s, _ = start(t, at)
	d = acquire(t, s)
	write(t, open(t, s, "vms/prod/other"), []byte{1}, 0, true)
	_, err = s.Exports().Open(t.Context(), localExport)
	demandCode(t, fault.NotReady, err)
	if said := d.localStatus().Error.String(); !strings.Contains(said, "journal reset --local vms/prod") {
		t.Errorf("the status says %q", said)
	}
	must(t, at, d, api.JournalResetLocal, api.Nothing{})
	demand(s)
}

func TestDamagedLocalStoreIsMovedAway(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	demand, folder := fillDisk(t, s), d.dir.Local().Folder
	stop()
	wantNil(t, os.Remove(filepath.Join(folder, "meta.db")))

	s, _ = start(t, at)
	must(t, at, acquire(t, s), api.JournalResetLocal, api.Nothing{})
	demand(s) // the journal was whole
	if kept, _ := filepath.Glob(folder + ".aside-*/layers/*.img"); len(kept) != 1 {
		t.Errorf("kept: %v", kept)
	}
}

func TestAnotherNodeTakesLocalImagesOver(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	demand, dev := fillDisk(t, s), open(t, s, localExport)
	data := sitetest.Folder(t)
	next, _ := with(t, at, func(deps *Deps) { deps.Node.Name, deps.Node.Data = "next", data })
	acquire(t, next)
	if err := <-later(t, dev, pattern(9, 4096), 4<<20, false); err == nil {
		t.Error("the former owner takes a write")
	}
	sitetest.Eventually(t, "it is fenced", func() bool { state, _ := d.stateAndError(); return state == Fenced })
	demand(next)
}

// TestOldLocalFilesAreNotTakenForTheContent has a node come back to a directory that another has served since, and
// whose local journal is lost.
func TestOldLocalFilesAreNotTakenForTheContent(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	fillDisk(t, s)
	stop()
	data := sitetest.Folder(t)
	next, stop := with(t, at, func(deps *Deps) { deps.Node.Name, deps.Node.Data = "next", data })
	acquire(t, next)
	stop()
	wantNil(t, at.Bus.RemoveLog(t.Context(), d.dir.Local().Stream))

	s, _ = start(t, at)
	_, err := s.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "2", Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod",
	})
	demandCode(t, fault.NotReady, err)
	if known, _ := s.stranded.abandon(t.Context(), d.dir.ID); !known {
		t.Fatal("the node does not know what it waits for")
	}
	acquire(t, s)
	if !bytes.Equal(read(t, open(t, s, localExport), 4<<20, 4096), make([]byte, 4096)) {
		t.Error("the image holds what it did before the other node served it")
	}
}

// TestPromotionDropsStaleContent has another site own the directory for a moment, without a follower here that would
// notice.
func TestPromotionDropsStaleContent(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	fillDisk(t, s)
	stop()
	end := d.opened.Applier.Marks().Logged
	tag, _ := end.Position.Tag().Next(1)
	claim, _ := events.TagClaimed{Tag: tag, Reason: events.TagForced, Site: "west", Predecessor: end}.Encode(1)
	_, err := d.opened.Journal.Append(t.Context(), events.TagSubject("east", d.dir.ID), claim, d.opened.Applier.LastSequence())
	wantNil(t, err)

	s, _ = start(t, at)
	_, err = s.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "2", Directory: d.dir.ID, Role: events.Master, Epoch: 2, Pool: "vms", Path: "/prod", Promote: events.TagForced,
	})
	wantNil(t, err)
	if !bytes.Equal(read(t, open(t, s, localExport), 4<<20, 4096), make([]byte, 4096)) {
		t.Error("the image holds what it did before the other site was primary")
	}
}
