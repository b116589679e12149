package replayer

import (
	"bytes"
	"context"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
	"tidemark/services/replayer/internal/follow"
)

// badFile is a disk that takes nothing that is written to one file, while it is on.
type badFile struct {
	on   atomic.Bool
	file string // its name in any folder
}

func (s *badFile) fs() vfs.FS {
	return vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if s.on.Load() && op.Kind == vfstest.OpWrite && filepath.Base(op.Name) == s.file {
			return syscall.EFBIG
		}
		return nil
	})
}

// followOn has a site follow on a file system of its own.
func (p *party) followOn(fsys vfs.FS) {
	p.t.Helper()
	p.stop()
	p.follower = New(Deps{Bus: p.at.Bus, Node: p.at.Node, Log: p.at.Log, Timeouts: sitetest.Timeouts(p.t, DefaultTimeouts()), JournalBytesMax: 1 << 30, FS: fsys})
	p.stop = sitetest.Run(p.t, p.follower.Run)
	<-p.follower.Ready()
}

// awaitDemotion waits until a site that follows can be promoted in order.
func (p *party) awaitDemotion() {
	p.t.Helper()
	sitetest.Eventually(p.t, p.at.Node.Site.Name+" has the demotion", func() bool {
		own := p.follower.followers.Get(p.id).Status.Copy()
		return own != nil && own.Store.Tag().Reason == events.TagDemoted
	})
}

func (p *party) quarantined() []string {
	var names []string
	for _, a := range must(p, api.DirectoryStatus, api.Nothing{}).Quarantined {
		names = append(names, a.Image)
	}
	return names
}

// A write that a replica's disk can never store quarantines one image. The image shows its previous content, the others
// continue, the copy is not reported intact, and a resync restores the image once the disk can store it.
func TestAnImageIsQuarantinedAtAReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := newPair(t)
	bad := &badFile{file: "1.img"}
	west.followOn(bad.fs())
	east.own("")
	for _, name := range []string{"disk0", "disk1"} {
		must(east, api.ImageCreate, api.ImageCreateRequest{Image: name, Size: 8 << 20})
		east.write(name, []byte("before"), 0)
	}
	west.follow()
	west.sameAs(east)
	good := west.read("vms/prod/disk0")

	bad.on.Store(true)
	east.write("disk0", []byte("never"), 4<<20)
	east.write("disk0", []byte("later"), 0)
	east.write("disk1", []byte("after"), 0)
	sitetest.Eventually(t, "the other image follows", func() bool {
		return bytes.Equal(west.read("vms/prod/disk1"), east.read("vms/prod/disk1"))
	})
	if got := west.quarantined(); len(got) != 1 || got[0] != "disk0" {
		t.Fatalf("quarantined: %v", got)
	}
	if !bytes.Equal(west.read("vms/prod/disk0"), good) {
		t.Error("the image does not show its last good position")
	}
	if info := must(west, api.ImageInfo, api.ImageRequest{Image: "disk0"}); info.Quarantine == nil || !info.ReadOnly {
		t.Errorf("%+v", info)
	}
	sitetest.Eventually(t, "listeners are told", func() bool { return len(west.notes(events.ImageAside)) == 1 })
	if _, err := west.follower.followers.Get(west.id).Status.Copy().Store.SyncStart(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "disk0") {
		t.Errorf("it is a source of a first sync: %v", err)
	}

	if v := must(west, api.MirrorVerify, api.VerifyRequest{Repair: true}); v.MismatchesTotal != 1 || v.Repaired != 0 || v.Mismatches[0].Image != "disk0" {
		t.Errorf("a comparison finds %+v", v.Mismatches)
	}

	// It cannot be held yet: the copy that shows something of it stays, and follows.
	west.resync(1, false)
	east.write("disk1", []byte("again"), 0)
	sitetest.Eventually(t, "the other image follows again", func() bool {
		return west.shows(follow.Replaying, "")() && bytes.Equal(west.read("vms/prod/disk1"), east.read("vms/prod/disk1"))
	})
	if got := west.quarantined(); len(got) != 1 || !bytes.Equal(west.read("vms/prod/disk0"), good) {
		t.Errorf("quarantined: %v, or it shows something else", got)
	}
	bad.on.Store(false)
	west.resync(2, false)
	west.sameAs(east)
	if got := west.quarantined(); len(got) != 0 {
		t.Errorf("quarantined after the resync: %v", got)
	}
	if n := len(west.notes(events.ImageWhole)); n != 1 {
		t.Errorf("listeners were told %d times that it is whole", n)
	}
}

// A copy that lacks an image is promoted only by force, and goes on with the others.
func TestPromotionWithoutAQuarantinedImage(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	bad := &badFile{file: "1.img"}
	west.followOn(bad.fs())
	east.own("")
	for _, name := range []string{"disk0", "disk1"} {
		must(east, api.ImageCreate, api.ImageCreateRequest{Image: name, Size: 8 << 20})
	}
	west.follow()
	west.sameAs(east)
	bad.on.Store(true)
	east.write("disk0", []byte("never"), 0)
	sitetest.Eventually(t, "it is quarantined", func() bool { return len(west.quarantined()) == 1 })
	bad.on.Store(false)
	east.release()
	east.follow()
	west.awaitDemotion()
	west.release()
	promote := func(why events.TagReason) error {
		_, err := west.owner.Acquire(t.Context(), &events.AcquireRequested{
			Operation: "7", Directory: west.id, Role: events.Master, Epoch: 4,
			Pool: "vms", Path: "/prod", Promote: why,
		})
		return err
	}
	if err := promote(events.TagPromoted); err == nil || !strings.Contains(err.Error(), "disk0") || !strings.Contains(err.Error(), "--force") {
		t.Fatalf("promoted without it: %v", err)
	}
	if err := promote(events.TagForced); err != nil {
		t.Fatal(err)
	}
	west.owns.Store(true)
	west.write("disk1", []byte("goes on"), 0)
	dev := west.open("vms/prod/disk0")
	defer func() { _ = dev.Close(context.Background()) }()
	if !dev.Info().ReadOnly {
		t.Error("an image that was quarantined can be written")
	}
}

// The same at a primary: the image takes no writes any more, whatever has it open; its replicas,
// which can hold it, have everything that was acknowledged.
func TestAnImageIsQuarantinedAtThePrimary(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	bad := &badFile{file: "1.img"}
	east.stopOwner()
	east.owner = journal.New(journal.Deps{Bus: east.at.Bus, Node: east.at.Node, Log: east.at.Log, Timeouts: sitetest.Timeouts(t, journal.DefaultTimeouts()), JournalBytesMax: 1 << 30, FS: bad.fs()})
	east.stopOwner = sitetest.Run(t, east.owner.Run)
	<-east.owner.Ready()
	east.own("")
	for _, name := range []string{"disk0", "disk1"} {
		must(east, api.ImageCreate, api.ImageCreateRequest{Image: name, Size: 8 << 20})
		east.write(name, []byte("before"), 0)
	}
	west.follow()
	west.sameAs(east)
	dev := east.open("vms/prod/disk0")
	defer func() { _ = dev.Close(context.Background()) }()
	bad.on.Store(true)
	east.write("disk0", []byte("acknowledged"), 4<<20)
	sitetest.Eventually(t, "it is quarantined", func() bool { return len(east.quarantined()) == 1 })
	refused := make(chan error, 1)
	dev.Write(t.Context(), []byte("x"), 0, false, func(err error) { refused <- err })
	if err := <-refused; fault.CodeOf(err) != fault.ReadOnly {
		t.Errorf("a write to it: %v", err)
	}
	if err := dev.ReadAt(t.Context(), make([]byte, 12), 4<<20); err == nil {
		t.Error("who wrote what was acknowledged reads something else, without an error")
	}
	if got := east.read("vms/prod/disk0"); !bytes.HasPrefix(got, []byte("before")) {
		t.Errorf("a new session reads %q", got[:8])
	}
	east.write("disk1", []byte("goes on"), 0)
	created := must(east, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	if len(created) != 1 || created[0].Image != "disk1" {
		t.Errorf("snapshots %+v", created)
	}
	if _, err := ask(east, api.ImageResize, api.ImageResizeRequest{Image: "disk0", Size: 16 << 20}); fault.CodeOf(err) != fault.ReadOnly {
		t.Errorf("a resize of it: %v", err)
	}
	sitetest.Eventually(t, "west has everything", func() bool {
		return bytes.HasPrefix(west.read("vms/prod/disk0")[4<<20:], []byte("acknowledged")) && bytes.HasPrefix(west.read("vms/prod/disk1"), []byte("goes on"))
	})

	if v := must(west, api.MirrorVerify, api.VerifyRequest{Repair: true}); v.MismatchesTotal != 1 || v.Mismatches[0].Image != "disk0" {
		t.Errorf("a comparison with what was quarantined finds %+v", v.Mismatches)
	}

	// The remedy that the status names: the other site takes over, and this copy is resynced from it.
	bad.on.Store(false)
	east.release()
	east.follow()
	west.awaitDemotion()
	west.release()
	west.own(events.TagPromoted)
	sitetest.Eventually(t, "east follows, and lacks the image still", func() bool { return east.shows(follow.Replaying, "")() && len(east.quarantined()) == 1 })
	east.resync(1, false)
	east.sameAs(west)
	if got := east.quarantined(); len(got) != 0 {
		t.Errorf("quarantined after the resync: %v", got)
	}
}

// TestSmallFiles follows and resyncs on a file system whose files hold at most 64 KiB, so images span many files. An
// image that needs more than 4096 of them is quarantined, and the others continue.
func TestSmallFiles(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	west.followOn(vfstest.NewLimited(vfs.OS(), 64<<10))
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 2 << 20})
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "large", Size: 300 << 20})
	east.write("disk0", bytes.Repeat([]byte("a"), 300<<10), 1<<20)
	east.write("large", []byte("far"), 299<<20)
	west.follow()
	check := func(when string) {
		t.Helper()
		sitetest.Eventually(t, when+" the other image follows", func() bool {
			return west.shows(follow.Replaying, "")() && bytes.Equal(west.read("vms/prod/disk0"), east.read("vms/prod/disk0"))
		})
		if got := west.quarantined(); len(got) != 1 || got[0] != "large" {
			t.Errorf("%s %q are quarantined", when, got)
		}
	}
	check("after the first sync")
	east.write("disk0", bytes.Repeat([]byte("b"), 200<<10), 1<<20+50<<10)
	east.write("large", []byte("farther"), 299<<20+4096)
	check("after a write")
	west.resync(1, false)
	check("after a resync")
	east.write("disk0", []byte("c"), 2<<20-1)
	check("after another write")
}
