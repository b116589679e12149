package replayer

import (
	"bytes"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// set configures how the directory is followed here.
func (p *party) set(f events.DirectoryConfigured) {
	p.t.Helper()
	f.Directory, f.Pool = p.id, "vms"
	if _, err := p.at.Bus.Publish(p.t.Context(), events.StreamDirectories, &f); err != nil {
		p.t.Fatal(err)
	}
}

// standsStill reports whether the copy does, and shows no fault.
func (p *party) standsStill() bool {
	f := p.follower.followers.Get(p.id)
	status := f.Status.Describe()
	return f.Status.IsHalted() && status.State == string(follow.Stopped) && status.Error == "" && status.Lag.SilentFor == 0
}

// A paused copy keeps what it has, over a restart too, and goes on when it is resumed. What it shows is no fault.
func TestPausedCopyStandsStill(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	east.write("disk0", []byte("before"), 0)
	west.follow()
	west.sameAs(east)
	west.set(events.DirectoryConfigured{Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	kept, want := west.status().Position, west.read("vms/prod/disk0")
	east.write("disk0", []byte("during"), 4<<20)
	west.release()
	west.restartFollower()
	west.follow()
	sitetest.Eventually(t, "west is paused after a restart", west.standsStill)
	if got := west.status().Position; !got.Same(kept) {
		t.Errorf("west went on to %v", got.Position)
	}
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("the copy changed")
	}
	west.set(events.DirectoryConfigured{})
	west.sameAs(east)
	east.write("disk0", []byte("after"), 1<<20)
	west.sameAs(east)
}

// What is paused can be promoted: with what it has.
func TestPausedCopyIsPromoted(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	west.follow()
	west.sameAs(east)
	west.set(events.DirectoryConfigured{Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	want := west.read("vms/prod/disk0")
	east.write("disk0", []byte("during"), 0)
	west.release()
	west.own(events.TagForced)
	if !bytes.Equal(west.read("vms/prod/disk0"), want) {
		t.Error("what was promoted is not what was kept")
	}
	west.write("disk0", []byte("west"), 0)
}

// What is held back stays so when it is due.
func TestPausedCopyAppliesNothingThatBecomesDue(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	west.follow()
	west.sameAs(east)
	west.set(events.DirectoryConfigured{Delay: time.Hour})
	sitetest.Eventually(t, "west holds back", func() bool { d, _ := west.follower.followers.Get(westID).Dir.Delay(); return d == time.Hour })
	applied := west.status().Applied
	east.write("disk0", []byte("held"), 0)
	sitetest.Eventually(t, "west has received it", func() bool { return west.status().Position.Same(east.status().Position) })
	if got := west.status().Applied; !got.Same(applied) {
		t.Fatalf("a delay of an hour applied up to %v", got.Position)
	}
	west.set(events.DirectoryConfigured{Delay: time.Hour, Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	west.set(events.DirectoryConfigured{Paused: true}) // all of it would be due
	changed := west.follower.directories.Changed()
	west.set(events.DirectoryConfigured{Paused: true, SyncRate: 1 << 30})
	await(t, changed)
	if got := west.status().Applied; !got.Same(applied) {
		t.Errorf("while it is paused it applied up to %v", got.Position)
	}
	west.set(events.DirectoryConfigured{})
	west.sameAs(east)
}

// A first sync that is under way stands still, too, and goes on where it was.
func TestPausedFirstSyncGoesOnWhereItWas(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const size = 32 << 20
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: size})
	for off := uint64(0); off < size; off += 1 << 20 {
		east.write("disk0", bytes.Repeat([]byte{byte(off>>20 + 1)}, 1<<20), off)
	}
	west.set(events.DirectoryConfigured{SyncRate: follow.SlowRate / 2})
	west.follow()
	objects := func() uint64 {
		status := west.status()
		if status.Progress == nil {
			return 0
		}
		return status.Progress.Objects
	}
	sitetest.Eventually(t, "some objects are copied", func() bool { return objects() >= 2 })
	west.set(events.DirectoryConfigured{SyncRate: follow.SlowRate / 2, Paused: true})
	sitetest.Eventually(t, "west is paused", west.standsStill)
	if west.follower.followers.Get(westID).Slot.Granted() {
		t.Error("a paused copy has a turn")
	}
	west.set(events.DirectoryConfigured{})
	west.sameAs(east)
	notes := west.notes(events.SyncEnded)
	if _, bytes := synced(t, west.at); len(notes) != 1 || bytes >= size {
		t.Errorf("%q: the last part copied %d bytes", notes, bytes)
	}
}
