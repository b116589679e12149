package replayer

import (
	"bytes"
	"context"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// runTrash runs the trash of a follower's copy until the returned function is called.
func (p *party) runTrash() (stop func()) {
	p.t.Helper()
	f := p.follower.followers.All()[0]
	var own *follow.Copy
	sitetest.Eventually(p.t, "the copy is open", func() bool { own = f.Status.Copy(); return own != nil })
	stop = sitetest.Run(p.t, func(ctx context.Context) error { return f.RunTrash(ctx, own) })
	sitetest.Eventually(p.t, "somebody answers for the trash", func() bool {
		_, err := ask(p, api.TrashList, api.Nothing{})
		return err == nil
	})
	return stop
}

func (p *party) trash() api.Trash {
	p.t.Helper()
	return must(p, api.TrashList, api.Nothing{})
}

// keeps has images kept that are removed.
func (p *party) keeps(keep time.Duration) {
	p.t.Helper()
	if _, err := p.at.Bus.Publish(p.t.Context(), events.StreamDirectories, &events.DirectoryConfigured{Directory: p.id, Pool: "vms", KeepRemoved: keep}); err != nil {
		p.t.Fatal(err)
	}
	sitetest.Eventually(p.t, "the setting is in force", func() bool { return p.trash().Keep == keep.Seconds() })
}

// An image that is removed at the primary is kept where the settings say so, with its content, through a
// resync; and goes when the settings no longer do.
func TestRemovedImageIsKept(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk1", Size: 1 << 20})
	data := bytes.Repeat([]byte("content "), 1<<17)
	east.write("disk0", data, 3<<20)
	west.follow()
	west.sameAs(east) // what a first sync has not brought is not kept
	stop := west.runTrash()
	west.keeps(time.Hour)
	must(east, api.ImageRemove, api.ImageRequest{Image: "disk0"})
	sitetest.Eventually(t, "the image is kept", func() bool { return len(west.trash().Images) == 1 })
	west.sameAs(east) // nothing else shows it

	stop()
	west.resync(1, false)
	sitetest.Eventually(t, "the resync has ended", func() bool { return len(west.notes(events.ResyncEnded)) == 1 && west.shows(follow.Replaying, "")() })
	defer west.runTrash()()
	kept := west.trash()
	if len(kept.Images) != 1 || kept.Images[0].Name != "vms/prod/disk0" || kept.Images[0].UsedBytes != uint64(len(data)) {
		t.Fatalf("after a resync it keeps %+v", kept)
	}
	if got := west.read("vms/prod/" + kept.Images[0].Image); !bytes.Equal(got[3<<20:][:len(data)], data) {
		t.Error("it has other content")
	}
	west.sameAs(east)
	west.keeps(0)
	sitetest.Eventually(t, "nothing is kept any more", func() bool { return len(west.trash().Images) == 0 })
}
