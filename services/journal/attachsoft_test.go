package journal

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/softlog"
)

// cutOff is an image at a soft master whose copy has heard of no write.
type cutOff struct{ *store.Image }

func (cutOff) ObjectVersion(uint64) events.Position                      { return 0 }
func (cutOff) Admits(softlog.Base) error                                 { return nil }
func (c cutOff) Use(_ context.Context, f func(softlog.Base) error) error { return f(c) }

// softMasterOf returns a session on disk0 at a soft master, and who delivers its writes. refused lists the outcomes.
func softMasterOf(t *testing.T, at *sitetest.Site, d *directory, fsys vfs.FS) (_ nbd.Device, _ *softlog.Courier, refused *[]bool) {
	t.Helper()
	log, err := softlog.Open(fsys, filepath.Join(t.TempDir(), "soft", "d"), 1<<30, at.Log)
	l, closed := d.current()
	wantNil(t, err, closed)
	t.Cleanup(func() { wantNil(t, log.Close()) })
	image, _ := l.Replica.Lookup("disk0")
	dev, err := log.Export(nbd.Info{}, cutOff{image}, cutOff{image}, 0, 0)
	wantNil(t, err)
	refused = new([]bool)
	return dev, &softlog.Courier{
		Log: log, Request: api.AttachRequest{Client: 7, Name: "soft"}, Settled: func(r bool) { *refused = append(*refused, r) },
		Conn: at.Bus.Conn(), Directory: d.dir.ID,
	}, refused
}

func TestSoftWritesWhoseOutcomesWereLostAreLoggedOnce(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	var full atomic.Bool
	dev, courier, refused := softMasterOf(t, at, d, vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && full.Load() {
			return syscall.ENOSPC
		}
		return nil
	}))
	const writes = 600 // on top of each other, in several batches
	for i := range uint64(writes) {
		write(t, dev, pattern(i, 512), 0, false)
	}
	full.Store(true)
	if err := courier.Visit(t.Context()); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("without room for outcomes: %v", err)
	}
	full.Store(false)
	wantNil(t, courier.Visit(t.Context()))
	logged := slices.DeleteFunc(journalOf(t, at, d), func(e logEntry) bool { return e.Request.Client == 0 })
	if len(logged) != writes || len(*refused) != writes || slices.Contains(*refused, true) {
		t.Errorf("%d are logged, with the refusals %v", len(logged), *refused)
	}
	owners := open(t, s, "vms/prod/disk0")
	if !slices.Equal(read(t, owners, 0, 512), pattern(writes-1, 512)) {
		t.Error("the last write is not on top")
	}
	if wantNil(t, owners.Close(t.Context())); len(must[[]api.KnownClient](t, at, d, api.ClientList, api.Nothing{})) > 0 {
		t.Error("an idle soft master stays a client")
	}
}

func TestSoftWritesAreJudgedByVersionsAndByOtherWriters(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		feature string
		stays   bool // the other writer
		want    []bool
	}{
		"the other has gone":        {want: []bool{true, false, true}},
		"the other is there":        {stays: true, want: []bool{true, true, true}},
		"the other shares it":       {feature: events.FeatureShared, stays: true, want: []bool{true, false, true}},
		"the image is now readonly": {feature: events.FeatureReadOnly, want: []bool{true, true, true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at, s, d, _ := owning(t, 8<<20)
			dev, courier, refused := softMasterOf(t, at, d, vfs.OS())
			write(t, dev, []byte("mine"), 0, false)
			write(t, dev, []byte("apart"), 4<<20, false)
			write(t, dev, []byte("M"), 0, false)
			other := open(t, s, "vms/prod/disk0")
			if write(t, other, []byte("hers"), 0, true); !c.stays {
				wantNil(t, other.Close(t.Context()))
			}
			if c.feature != "" {
				must[api.Image](t, at, d, api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: c.feature, Enabled: true})
			}
			if wantNil(t, courier.Visit(t.Context())); !slices.Equal(*refused, c.want) {
				t.Errorf("refused: %v", *refused)
			}
			images := must[[]api.Image](t, at, d, api.ImageList, api.Nothing{})
			if len(images) != 2 || string(read(t, open(t, s, images[0].Name), 0, 4))+string(read(t, open(t, s, images[1].Name), 0, 4)) != "hersMine" {
				t.Errorf("the images are %+v", images)
			}
		})
	}
}
