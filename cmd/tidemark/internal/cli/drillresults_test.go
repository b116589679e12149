package cli

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestClonesOfADrillAreMadeListedAndForgotten(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	p, ctx := mirroredPair(t, "vms/plain"), t.Context()
	west := admin.New(admin.Config{URL: p.west.values["nats"], Timeouts: program.Timeouts{Settle: sitetest.WaitTimeout}})
	defer west.Close()
	clone := func(path string, at api.PointInTime) (admin.DrillClone, error) {
		source, err := west.Resolve(ctx, events.DirectoryName{Pool: "vms", Path: path})
		if err != nil {
			t.Fatal(err)
		}
		return west.CloneForDrill(ctx, "nächtlich 1", source, at)
	}
	if _, err := clone("/plain", api.PointInTime{}); fault.CodeOf(err) != fault.NotFound || !strings.Contains(err.Error(), "keeps no history") {
		t.Errorf("without a history: %v", err)
	}
	p.must(p.east, "", "dir", "create", "vms/a")
	p.must(p.east, "", "history", "set", "vms/a", "--keep", "1h")
	p.must(p.east, "", "mark", "vms/a", "empty")
	marked := time.Now()
	p.must(p.east, "", "image", "create", "vms/a/"+api.GuestImage, "--size", "1MiB")
	p.must(p.west, "", "mirror", "add", "vms/a")
	newest, err := clone("/a", api.PointInTime{}) // its first sync may not even have begun
	if err != nil {
		t.Fatal(err)
	}
	record, want := west.GuestImage(newest.Directory), bytes.Repeat([]byte("abc"), api.GuestBytesMax)
	got := make([]byte, len(want))
	if err := errors.Join(record.WriteAt(ctx, want, 1, true), record.ReadAt(ctx, got, 1)); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the clone's record: %v", err)
	}

	p.east.stop(t)
	least := time.Since(marked)
	earlier, err := clone("/a", api.PointInTime{Mark: "empty"})
	if err != nil || earlier.Age < least || fault.CodeOf(west.GuestImage(earlier.Directory).ReadAt(ctx, got, 0)) != fault.NotFound {
		t.Fatalf("at the mark: %+v, %v", earlier, err)
	}
	for _, out := range []string{p.must(p.west, "", "drill", "list"), p.must(p.west, "", "drill", "forget", "nächtlich 1")} {
		if !strings.Contains(out, newest.Name) || !strings.Contains(out, earlier.Name) {
			t.Error(out)
		}
	}
	if out := p.must(p.west, "", "drill", "list", "-o", "json"); strings.TrimSpace(out) != "[]" {
		t.Error(out)
	}
}
