package journal

import (
	"bytes"
	"context"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// What was removed while this site followed another can be restored once it is primary; what it removes
// itself is gone.
func TestRestoreRemovedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	data := bytes.Repeat([]byte("content "), 1<<17)
	defer sitetest.Run(t, d.opened.serveTrash)()
	var kept []api.RemovedImage
	sitetest.Eventually(t, "an image is kept", func() bool {
		image := must(t, at, d, api.ImageCreate, api.ImageCreateRequest{Image: "disk1", Size: 8 << 20})
		dev := open(t, s, image.Name)
		write(t, dev, data, 3<<20, true)
		wantNil(t, dev.Close(t.Context()))
		must(t, at, d, api.MetadataSet, api.MetadataRequest{Image: "disk1", Key: "os", Value: "plan9"})
		wantNil(t, d.opened.Store.Trash().SetRetention(time.Hour)) // as a follower does, until an owner looks after it
		must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "disk1"})
		kept = must(t, at, d, api.TrashList, api.Nothing{}).Images
		return len(kept) > 0
	})

	request := api.TrashRestoreRequest{From: d.dir.ID, Image: kept[0].Image, NewName: "back"}
	must(t, at, d, api.TrashRestore, request)
	dev := open(t, s, "vms/prod/back")
	if !bytes.Equal(read(t, dev, 3<<20, len(data)), data) || dev.Info().Size != 8<<20 {
		t.Error("it has other content")
	}
	wantNil(t, dev.Close(t.Context()))
	if metadata := must(t, at, d, api.MetadataList, api.ImageRequest{Image: "back"}); metadata["os"] != "plan9" {
		t.Errorf("its metadata are %v", metadata)
	}
	if _, err := call(t, at, d, api.TrashRestore, request); fault.CodeOf(err) != fault.Exists {
		t.Errorf("restored twice: %v", err)
	}
	request.Image, request.NewName = "disk0.removed-1.1", "other"
	if _, err := call(t, at, d, api.TrashRestore, request); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("restored from nothing: %v", err)
	}
	if images := must(t, at, d, api.ImageList, api.Nothing{}); len(images) != 2 {
		t.Errorf("there are %d images", len(images))
	}

	sitetest.Eventually(t, "the owner keeps nothing more", func() bool {
		must(t, at, d, api.ImageCreate, api.ImageCreateRequest{Image: "short", Size: 1 << 20})
		must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "short"})
		before := len(must(t, at, d, api.TrashList, api.Nothing{}).Images)
		must(t, at, d, api.ImageCreate, api.ImageCreateRequest{Image: "short", Size: 1 << 20})
		must(t, at, d, api.ImageRemove, api.ImageRequest{Image: "short"})
		return len(must(t, at, d, api.TrashList, api.Nothing{}).Images) == before
	})
}

// A restore that is broken off leaves no image that looks whole.
func TestRestoreBrokenOff(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 1<<20)
	from := trashedImage{
		func(context.Context) (api.RemovedImage, error) {
			return api.RemovedImage{Size: 1 << 20, ObjectSize: 1 << 20}, nil
		},
		func(_ context.Context, offset, _ uint64) (api.TrashPiece, error) {
			if offset > 0 {
				return api.TrashPiece{}, fault.New(fault.Timeout, "nobody answers")
			}
			return api.TrashPiece{Data: []byte{1}, Next: 4096}, nil
		},
	}
	if err := newRestorer(d.opened).restore(t.Context(), from, "back", func(rpc.Progress) {}); fault.CodeOf(err) != fault.Timeout {
		t.Errorf("it returned %v", err)
	}
	if images := must(t, at, d, api.ImageList, api.Nothing{}); len(images) != 1 {
		t.Errorf("%d images are there", len(images))
	}
}
