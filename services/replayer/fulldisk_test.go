package replayer

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// fullDisk is a disk with images that has no room while it is on.
type fullDisk struct{ on atomic.Bool }

func (d *fullDisk) fs() vfs.FS {
	return vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if d.on.Load() && (op.Kind == vfstest.OpWrite || op.Kind == vfstest.OpCreate || op.Kind == vfstest.OpZeroRange) {
			return syscall.ENOSPC
		}
		return nil
	})
}

// A replica whose disk is full, although the space accounting did not expect it, names that disk at its site and at the
// primary. It continues by itself when there is space.
func TestReplicaOnAFullDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := newPair(t)
	var disk fullDisk
	west.followOn(disk.fs())
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	east.write("disk0", []byte("before"), 0)
	west.follow()
	west.sameAs(east)

	disk.on.Store(true)
	east.write("disk0", []byte("after"), 4<<20)
	named := func(full string) bool { return strings.Contains(full, "the disk of "+west.at.Node.ReplicaDir(west.id)) }
	sitetest.Eventually(t, "the replica names its disk", func() bool {
		s, err := ask(west, api.DirectoryStatus, api.Nothing{})
		return err == nil && named(s.FullDisk)
	})
	sitetest.Eventually(t, "the primary names it", func() bool {
		for _, c := range must(east, api.DirectoryStatus, api.Nothing{}).Followers {
			if named(c.FullDisk) {
				return true
			}
		}
		return false
	})
	disk.on.Store(false)
	west.sameAs(east)
	sitetest.Eventually(t, "nobody names it any more", func() bool {
		s := must(east, api.DirectoryStatus, api.Nothing{})
		for _, c := range s.Followers {
			s.FullDisk += c.FullDisk
		}
		return s.FullDisk+must(west, api.DirectoryStatus, api.Nothing{}).FullDisk == ""
	})
}

// noneToFollow are disks that have no room for what is followed while it is on.
type noneToFollow struct {
	*diskspace.Disks // nil: room for everything
	on               atomic.Bool
	none             diskspace.Use // what there is no room for
	spare            atomic.Int64  // bytes that background work may still add, if none is [diskspace.Background]
}

func (d *noneToFollow) Check(u diskspace.Use) error {
	if d.on.Load() && u == d.none {
		return &diskspace.FullError{Where: "the disk"}
	}
	return nil
}

func (d *noneToFollow) FitsBackground(bytes uint64) error {
	if d.none == diskspace.Background && int64(bytes) <= d.spare.Load() {
		return nil
	}
	return d.Check(d.none)
}

func (d *noneToFollow) Wrote(bytes int) { d.spare.Add(-int64(bytes)) }

// newPairOn is newPair with disks at west.
func newPairOn(t *testing.T, disk bus.Space) (east, west *party) {
	t.Helper()
	at := sitetest.Start(t, "west")
	guarded, err := bus.Connect(bus.Config{
		Name: "guarded", Syncer: at.Server, Space: disk, Log: at.Log, Dial: at.Server.Dial, Options: []nats.Option{at.Server.InProcess()},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(guarded.Close)
	at.Bus = guarded
	east, west = newParty(t, "east", eastID), newPartyAt(t, at, westID)
	befriend(t, east, west, east.at.Server.URL(), at.Server.URL())
	return east, west
}

// A first sync whose disk is full gives its turn back: at other nodes there may be room. It goes on by itself.
func TestFullDiskHoldsUpNoOtherFirstSync(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	disk := &noneToFollow{none: diskspace.Data}
	east, west := newPairOn(t, disk)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 64 << 20})
	content := make([]byte, 16<<20)
	_, _ = rand.Read(content) // it never fails
	east.write("disk0", content, 0)
	west.limit(4 << 20)
	west.follow()
	sitetest.Eventually(t, "it is copied", func() bool { return west.status().Progress != nil })
	disk.on.Store(true)
	west.limit(0)
	f := west.follower.followers.Get(west.id)
	sitetest.Eventually(t, "it waits for room, and nobody for it", func() bool {
		return f.Status.WaitsForSpace() && west.follower.queue.Len() == 0
	})
	disk.on.Store(false)
	west.sameAs(east)
}

// A copy that is prepared beside another one waits for room when it follows its source's journal,
// though it does not store that: else it would fill the disk that this site's streams are on.
func TestResyncOnAFullDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	disk := &noneToFollow{none: diskspace.Background}
	east, west := newPairOn(t, disk)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 64 << 20})
	content := make([]byte, 16<<20)
	_, _ = rand.Read(content) // it never fails
	east.write("disk0", content, 0)
	west.follow()
	west.sameAs(east)
	west.stopFollowing()
	if err := os.Remove(filepath.Join(west.at.Node.ReplicaDir(west.id), "meta.db")); err != nil { // nothing is taken from it
		t.Fatal(err)
	}

	west.refuses(0, false, "metadata of the copy are missing")

	disk.spare.Store(15 << 20) // the objects are copied: only the replay after them lacks space
	disk.on.Store(true)
	west.limit(4 << 20)
	west.acquire(1, false)
	west.copying()
	east.write("disk0", content[:4<<20], 32<<20)
	west.limit(0)
	f := west.follower.followers.Get(west.id)
	sitetest.Eventually(t, "it waits for room", func() bool {
		return f.Status.WaitsForSpace()
	})
	disk.on.Store(false)
	west.sameAs(east)
}

// As a rule a sync stops with less room left than one object needs. It must wait then, and not fetch the same
// objects again and again.
func TestFirstSyncWaitsWhenLessThanAnObjectFits(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	disk := &noneToFollow{none: diskspace.Background}
	east, west := newPairOn(t, disk)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 64 << 20})
	content := make([]byte, 16<<20)
	_, _ = rand.Read(content) // it never fails
	east.write("disk0", content, 0)
	disk.spare.Store(6 << 20)
	disk.on.Store(true)
	west.follow()
	f := west.follower.followers.Get(west.id)
	sitetest.Eventually(t, "it waits for room without a slot", func() bool {
		return f.Status.WaitsForSpace() && west.follower.queue.Len() == 0
	})
	disk.on.Store(false)
	west.sameAs(east)
}

// A first sync that does not fit retains its copy while that does no harm. It drops the copy for writers, and does not
// restart before there is space for it.
func TestFirstSyncGivesWayToWriters(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.Crowded = time.Millisecond })
	disk := &noneToFollow{none: diskspace.Data}
	east, west := newPairOn(t, disk)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 64 << 20})
	content := make([]byte, 32<<20)
	_, _ = rand.Read(content) // it never fails
	east.write("disk0", content, 0)
	west.limit(4 << 20)
	west.follow()
	hasData := func() bool {
		names, _ := filepath.Glob(filepath.Join(west.at.Node.ReplicaDir(west.id), "layers", "*.img")) // the pattern is valid
		return slices.ContainsFunc(names, func(name string) bool {
			info, err := os.Stat(name)
			return err == nil && info.Size() > 0
		})
	}
	sitetest.Eventually(t, "something is copied", hasData)
	disk.on.Store(true)
	west.limit(0)
	sitetest.Eventually(t, "it is dropped, and the disk is named", func() bool {
		s, err := ask(west, api.DirectoryStatus, api.Nothing{})
		return err == nil && s.FullDisk != "" && !hasData()
	})
	disk.on.Store(false)
	west.sameAs(east)
}
