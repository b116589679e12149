package replayer

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// withThreeBlocks makes a site primary of the image "disk0", and returns the three blocks that it begins with.
func (p *party) withThreeBlocks() []byte {
	p.t.Helper()
	content := bytes.Repeat([]byte("a block"), store.BlockSize)[:3*store.BlockSize]
	p.own("")
	must(p, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20, ObjectSize: 64 << 10})
	p.write("disk0", content, 0)
	sitetest.Eventually(p.t, "the blocks are in the files", func() bool { s := p.status(); return s.Applied.Same(s.Position) })
	return content
}

// spoilSecondBlock changes the data or the checksum of the second block in the node's first layer.
func (p *party) spoilSecondBlock(suffix string) {
	p.t.Helper()
	file, err := os.OpenFile(filepath.Join(p.at.Node.ReplicaDir(p.id), "layers", "1"+suffix), os.O_WRONLY, 0)
	if err != nil {
		p.t.Fatal(err)
	}
	_, err = file.WriteAt(make([]byte, 4), map[string]int64{".img": store.BlockSize, ".sum": 4}[suffix])
	if err := errors.Join(err, file.Close()); err != nil {
		p.t.Fatal(err)
	}
}

// demandArrivedGood checks that a copy has content without having repaired any of it.
func demandArrivedGood(t *testing.T, own *follow.Copy, content []byte) {
	t.Helper()
	got, err := own.Store.Reader().CopyObject(1, 0, nil)
	if err != nil || !bytes.Equal(got.Data, content) || got.Good.Count() != len(content)/store.BlockSize || own.Repairs.Total() > 0 {
		t.Errorf("good %b, bad %b, %d blocks repaired, %v", got.Good, got.Bad, own.Repairs.Total(), err)
	}
}

func TestFirstSyncCarriesABadBlockAlong(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newPair(t)
	content := east.withThreeBlocks()
	east.spoilSecondBlock(".img")
	west.follow()
	for _, p := range []*party{west, east} {
		sitetest.Eventually(t, p.at.Node.Site.Name+" knows the damage", func() bool {
			u := p.status().Unreadable
			return len(u) == 1 && u[0].Image == "disk0" && u[0].Offset == store.BlockSize && u[0].Length == store.BlockSize
		})
	}
	sitetest.Eventually(t, "the first sync has ended", west.shows(follow.Replaying, ""))
	dev, p := west.open("vms/prod/disk0"), make([]byte, store.BlockSize)
	if err := dev.ReadAt(t.Context(), p, store.BlockSize); !errors.Is(err, syscall.EIO) {
		t.Errorf("a read of the bad block: %v", err)
	}
	if err := errors.Join(dev.ReadAt(t.Context(), p, 0), dev.Close(t.Context())); err != nil || !bytes.HasPrefix(content, p) {
		t.Errorf("a read of its neighbour: %v", err)
	}
	east.write("disk0", p, store.BlockSize)
	west.sameAs(east)
}

func TestSourceRepairsABlockBeforeItSendsIt(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	content := east.withThreeBlocks()
	n2 := east.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(east)
	east.spoilSecondBlock(".img")
	west.follow()
	sitetest.Eventually(t, "the first sync has ended", west.shows(follow.Replaying, ""))
	demandArrivedGood(t, west.follower.followers.Get(west.id).Status.Copy(), content)
}

func TestResyncReusesNoBadBlock(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	content := east.withThreeBlocks()
	west.follow()
	west.sameAs(east)
	west.stopFollowing()
	west.spoilSecondBlock(".img")
	west.acquire(1, false)
	sitetest.Eventually(t, "the resync has ended", func() bool {
		return len(west.notes(events.ResyncEnded)) > 0 && west.shows(follow.Replaying, "")()
	})
	demandArrivedGood(t, west.follower.followers.Get(west.id).Status.Copy(), content)
}

// The standby is closed while it is rebuilt, so the owner cannot repair its block from there beforehand.
func TestRebuildKeepsTheOnlyGoodBlock(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for what, c := range map[string]struct {
		spoiled string
		written uint64 // while the standby is away
	}{
		"it matches the owner's checksum": {".img", 3 * store.BlockSize},
		"it has the owner's version":      {".sum", 64 << 10},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			n1 := newParty(t, "east", eastID)
			content := n1.withThreeBlocks()
			n2 := n1.neighbour("n2")
			n2.seat(events.Master)
			n2.copyOf(n1)
			n2.unseat(false)
			n1.write("disk0", content[:store.BlockSize], c.written)
			want := n1.read("vms/prod/disk0")
			must(n1, api.JournalReset, api.JournalResetRequest{})
			n1.handOver()
			n1.spoilSecondBlock(c.spoiled)
			n1.own("")
			n2.seat(events.Master)
			dev := n1.open("vms/prod/disk0")
			defer func() { _ = dev.Close(t.Context()) }()
			// Not at once: the owner has waited for the standby in vain, and leaves it alone for a while.
			sitetest.Eventually(t, "the owner repairs its block from the new copy", func() bool {
				return dev.ReadAt(t.Context(), make([]byte, store.BlockSize), store.BlockSize) == nil
			})
			n2.copyOf(n1)
			if !bytes.Equal(n2.read("vms/prod/disk0"), want) {
				t.Error("the new copy has other content")
			}
		})
	}
}

// The restore has to repeat a partial write onto a block of its restore point that only the standby has intact.
func TestRestoreRepairsWhatItWritesOver(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	n1.withThreeBlocks()
	n2 := n1.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(n1)
	keep := time.Hour
	must(n1, api.PastSet, api.PastSetRequest{Keep: &keep})
	n1.write("disk0", []byte("a part"), store.BlockSize+100)
	moment, want := api.PointInTime{Position: n1.status().Position.Position}, n1.read("vms/prod/disk0")
	n1.write("disk0", make([]byte, 2*store.BlockSize), 0)
	n2.copyOf(n1)
	n1.spoilSecondBlock(".img")
	must(n1, api.PastRestore, api.RestoreRequest{At: moment})
	if job := n1.job(events.JobRestore, events.JobIsConcluded); job.Ending != events.JobCompleted || !bytes.Equal(n1.read("vms/prod/disk0"), want) {
		t.Errorf("the restore has not brought the content back: %+v", job)
	}
}

func TestScrubStartsAfterAFirstSyncWithNothingToReplay(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.withThreeBlocks()
	west.follow()
	sitetest.Eventually(t, "the replica accepts a scrub", func() bool {
		_, err := ask(west, api.ScrubStart, api.ScrubRequest{})
		return err == nil
	})
}
