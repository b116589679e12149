package journal

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/ops"
)

// wantAnnounced demands the events about operations. The service must have stopped, so that none is still queued.
func wantAnnounced(t *testing.T, at *sitetest.Site, want ...string) {
	t.Helper()
	var got []string
	for _, n := range notes(t, at) {
		switch noun, _, _ := strings.Cut(string(n.What), "_"); noun {
		case "image", "snapshot", "mark", "history":
			if got = append(got, strings.Join(strings.Fields(fmt.Sprint(n.What, " ", n.With, " ", n.Detail)), " ")); n.Mark.Position == 0 {
				t.Errorf("%s has no position", n.What)
			}
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestOperationsAreAnnouncedOnce(t *testing.T) {
	t.Parallel()
	at, _, d, stop := owning(t, 1<<20)
	do := func(request api.Declaration, body any) {
		t.Helper()
		must(t, at, d, api.Retyped[any, any](request), body)
	}
	hour := time.Hour
	do(api.ImageResize, api.ImageResizeRequest{Image: "disk0", Size: 2 << 20})
	do(api.ImageResize, api.ImageResizeRequest{Image: "disk0", Size: 2 << 20})
	do(api.ImageRename, api.ImageNameRequest{Image: "disk0", NewName: "a"})
	do(api.SnapCreate, snapRequest("a", "s"))
	do(api.SnapProtect, snapRequest("a", "s"))
	do(api.ImageClone, api.ImageCloneRequest{Image: "a", Snapshot: "s", NewName: "b"})
	do(api.SnapCreate, snapRequest("", "all"))
	do(api.SnapRename, api.SnapRenameRequest{Image: "b", Snapshot: "all", NewName: "t"})
	do(api.SnapRollback, snapRequest("b", "t"))
	do(api.SnapRemove, snapRequest("b", "t"))
	do(api.ImageLink, api.ImageNameRequest{Image: "b", NewName: "c"})
	do(api.ImageRemove, api.ImageRequest{Image: "b"})
	do(api.ImageRemove, api.ImageRequest{Image: "c"})
	do(api.PastSet, api.PastSetRequest{Keep: &hour})
	do(api.PastSet, api.PastSetRequest{Keep: &hour})
	do(api.MarkSet, api.MarkRequest{Name: "m"})
	mark := d.opened.Store.RestorePoints().Mark("m").Position
	do(api.MarkRemove, api.MarkRequest{Name: "m"})
	if _, err := call(t, at, d, api.ImageRemove, api.ImageRequest{Image: "a"}); err == nil {
		t.Error("an image with snapshots was removed")
	}
	// The next opening finishes this one.
	_, err := d.opened.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: events.ImageResized{Image: 1, Size: 3 << 20}}})
	wantNil(t, err)
	for range 2 {
		stop()
		var s *Service
		s, stop = start(t, at)
		acquire(t, s)
	}
	stop()
	wantAnnounced(t, at,
		"image_created disk0 1MiB", "image_resized disk0 from 1MiB to 2MiB", "image_renamed a from disk0", "snapshot_created a@s",
		"image_created b a clone of a@s", "snapshot_created @all of a, b", "snapshot_renamed b@t from b@all", "snapshot_rolled_back b@t",
		"snapshot_removed b@t", "image_linked c to b", "image_unlinked b", "image_removed c", "history_configured keeps 1h0m0s; before: nothing",
		"mark_created m", "mark_removed m it was at "+mark.String(), "image_resized a from 2MiB to 3MiB")
}

// The journal of local images repeats their operations.
func TestOperationsOnALocalImageAreAnnouncedOnce(t *testing.T) {
	t.Parallel()
	at, _, d, stop := owning(t, 1<<20)
	must(t, at, d, api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureLocal, Enabled: true})
	must(t, at, d, api.ImageResize, api.ImageResizeRequest{Image: "disk0", Size: 2 << 20})
	must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "disk0"})
	stop()
	wantAnnounced(t, at, "image_created disk0 1MiB", "image_resized disk0 from 1MiB to 2MiB", "image_removed disk0")
}

func TestDeadlineOfARequestIsATimeout(t *testing.T) {
	t.Parallel()
	err := ops.WrapWithDirectory(events.DirectoryName{Pool: "vms", Path: "/a"}, fmt.Errorf("wait: %w", context.DeadlineExceeded))
	if fault.CodeOf(err) != fault.Timeout {
		t.Errorf("%v has the code %s", err, fault.CodeOf(err))
	}
}
