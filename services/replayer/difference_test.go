package replayer

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/standby"
)

// scrub scrubs the copies of a site, and returns the result.
func (p *party) scrub(trust *api.ScrubTrust) (result *api.ScrubResult) {
	p.t.Helper()
	var before events.Instant
	sitetest.Eventually(p.t, "a scrub begins", func() bool {
		job, err := ask(p, api.ScrubStart, api.ScrubRequest{Trust: trust})
		before = job.Created
		return err == nil
	})
	sitetest.Eventually(p.t, "the scrub ends", func() bool {
		result = p.status().Scrub.Last
		return result != nil && result.Ended >= before
	})
	return result
}

// knows waits until a site knows of a difference with a peer, or of none if peer is empty.
func (p *party) knows(peer string) {
	p.t.Helper()
	sitetest.Eventually(p.t, p.at.Node.Site.Name+" knows of a difference with: "+peer, func() bool {
		s, err := ask(p, api.DirectoryStatus, api.Nothing{})
		if err != nil || s.Scrub == nil {
			return false
		}
		if peer == "" {
			return len(s.Scrub.Differences) == 0
		}
		return len(s.Scrub.Differences) == 1 && s.Scrub.Differences[0] == api.Difference{Peer: peer, Blocks: 1, Where: "disk0 bytes 0-4095"}
	})
}

// differing returns two sites, of which west has lost a write together with its checksum.
func differing(t *testing.T, start func(testing.TB) (east, west *party)) (east, west *party) {
	t.Helper()
	tier.Medium(t)
	t.Parallel()
	east, west = start(t)
	withTwoBlocks(east, west)
	west.plant(0, "older", store.BlockGood)
	return east, west
}

func TestScrubTellsBothSitesOfADifference(t *testing.T) {
	east, west := differing(t, newPair)
	if result := east.scrub(nil); result.DifferingBlocks != 1 || result.RepairedBlocks != 0 {
		t.Fatalf("%+v", result)
	}
	east.knows("west")
	west.knows("east")
	if !bytes.Equal(east.firstStored(), blockOf("first")) || !bytes.Equal(west.firstStored(), blockOf("older")) {
		t.Fatalf("east has %.5s, and west %.5s", east.firstStored(), west.firstStored())
	}

	if result := west.scrub(&api.ScrubTrust{Copy: "east"}); result.DifferingBlocks != 0 || result.RepairedBlocks != 1 {
		t.Fatalf("%+v", result)
	}
	west.sameAs(east)
	east.knows("")
	if last := east.status().Scrub.Last; last.DifferingBlocks != 0 {
		t.Errorf("east's last scrub still shows %+v", last)
	}
}

func TestReplicaTellsAPrimaryThatCannotAsk(t *testing.T) {
	east, west := differing(t, newOneWayPair)
	west.scrub(nil)
	east.knows("west")
	if result := east.scrub(nil); result.DifferingBlocks != 1 {
		t.Errorf("a scrub that cannot compare has ended the difference: %+v", result)
	}
	west.finds(api.DamagedUnknown, true)
	east.knows("")
}

func TestDifferenceOutlastsARestartAndAPromotion(t *testing.T) {
	east, west := differing(t, newPair)
	if _, err := west.verify(false, nil); err != nil {
		t.Fatal(err)
	}
	east.stopOwner()
	west.restartFollower()
	west.follow()
	west.knows("east")
	west.release()
	west.own(events.TagForced)
	west.knows("east")
	if result := west.scrub(nil); result.DifferingBlocks != 1 || west.status().Mismatches != 1 {
		t.Errorf("after a scrub without east: %+v, %d mismatches", result, west.status().Mismatches)
	}
}

func TestDifferenceOutlastsATakeOver(t *testing.T) {
	east, west := differing(t, newPair)
	next := west.standbyOf("w2")
	if _, err := west.verify(false, nil); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the standby has stored it", func() bool {
		stored, _ := os.ReadFile(filepath.Join(next.at.Node.ReplicaDir(next.id), "differences"))
		return bytes.Contains(stored, []byte("disk0"))
	})
	east.stopOwner()
	west.stop()
	next.restartFollower()
	next.follow()
	next.knows("east")
	if mismatches := next.status().Mismatches; mismatches != 1 {
		t.Errorf("%d mismatches", mismatches)
	}
}

// A resync may keep an object that has the source's version, whatever its bytes are.
func TestResyncEndsADifferenceOnlyIfTheCopiesAgree(t *testing.T) {
	east, west := differing(t, newPair)
	east.scrub(nil)
	west.knows("east")
	west.restart(1)
	sitetest.Eventually(t, "the new copy is scrubbed", func() bool {
		s, err := ask(west, api.DirectoryStatus, api.Nothing{})
		return err == nil && s.Scrub != nil && s.Scrub.Last != nil
	})
	if bytes.Equal(west.firstStored(), blockOf("first")) {
		east.knows("")
	} else {
		west.knows("east")
	}
}

func TestScrubUnderWritesFindsNothing(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	c := newChaos(east, 7)
	c.begin()
	c.run(60)
	west.follow()
	west.replaying()
	meanwhile(t, func(int) { c.run(1) })
	for range tier.Rounds(5) {
		for _, p := range []*party{east, west} {
			if result := p.scrub(nil); result.DifferingBlocks > 0 {
				t.Fatalf("at %s: %+v", p.at.Node.Site.Name, result)
			}
		}
	}
}

func TestSitesThatAgreeSendLittle(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const size = 16 << 20
	l := newLinked(t)
	for offset := uint64(0); offset < size; offset += 1 << 20 {
		l.east.write("disk0", noise(1<<20), offset)
	}
	for i := range 100 {
		must(l.east, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: fmt.Sprint("s", i)})
		l.east.write("disk0", blockOf(fmt.Sprint(i)), uint64(i)*37*store.BlockSize)
	}
	l.west.follow()
	l.west.replaying()
	l.west.levelWith(l.east)
	for name, compare := range map[string]func(){"a scrub": func() { l.west.scrub(nil) }, "a verification": func() { l.west.sound(nil) }} {
		requested, replied := l.link.Carried()
		compare()
		requestedAfter, repliedAfter := l.link.Carried()
		sent := requestedAfter - requested + repliedAfter - replied
		if t.Logf("%s has sent %d bytes", name, sent); sent > size/500 {
			t.Errorf("that is more than 0.2%% of %d", size)
		}
	}
}

// The owner does not know yet that one of its blocks is bad.
func TestCopyIsNotDeletedWhileTheOwnerIsDamaged(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	n1.own("")
	must(n1, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 32 << 16, ObjectSize: 1 << 16})
	want := noise(32 << 16)
	n1.write("disk0", want[:1<<20], 0)
	n1.write("disk0", want[1<<20:], 1<<20)
	n2 := n1.standbyOf("n2")
	n2.unseat(false)
	n1.write("disk0", want[:store.BlockSize], 0)
	must(n1, api.JournalReset, api.JournalResetRequest{}) // so that n2 needs a new copy
	const last = 32<<16/store.BlockSize - 1
	n1.rot(last)

	var writes atomic.Int32
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpWrite && filepath.Ext(op.Name) == ".img" && strings.Contains(op.Name, ".resync") && writes.Add(1) > 4 {
			return syscall.ENOSPC
		}
		return nil
	}))
	n2.seat(events.Master)
	sitetest.Eventually(t, "the copy says why it stays", func() bool {
		if !n2.fileHas(want, last) {
			t.Fatal("the only good copy of the block is gone")
		}
		return strings.Contains(n2.seatStatus().Error.String(), standby.ErrOwnerDamaged.Error())
	})
	n2.followOn(vfs.OS())
	n2.seat(events.Master)
	sitetest.Eventually(t, "the owner is repaired", func() bool { return n1.fileHas(want, last) })
}
