package replayer

import (
	"bytes"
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
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/standby"
)

// journalNow returns what puts the site's journal back as it is now.
func (p *party) journalNow() (putBack func()) {
	p.t.Helper()
	check := func(err error) {
		p.t.Helper()
		if err != nil {
			p.t.Fatal(err)
		}
	}
	stream := host.NewDirectory(p.follower.shared, &events.AcquireRequested{Assignment: p.assignment(events.Slave, true), Pool: "vms", Path: "/prod"}).Stream(1 << 30)
	ctx := p.patiently()
	log, err := p.at.Bus.ExistingLog(ctx, stream.Name)
	check(err)
	state, err := log.State(ctx)
	check(err)
	var held []bus.Message
	for sequence := uint64(1); sequence <= state.Last; sequence++ {
		m, err := log.Get(ctx, max(sequence, state.First))
		check(err)
		held = append(held, m)
	}
	return func() {
		ctx := p.patiently()
		check(p.at.Bus.RemoveLog(ctx, stream.Name))
		log, err := p.at.Bus.OpenLog(ctx, stream)
		check(err)
		for last, m := range held {
			_, err := log.Append(ctx, m.Subject, m.Data, uint64(last))
			check(err)
		}
		check(log.Trim(ctx, state.First))
	}
}

// lostWrite returns an owner whose files and journal went back in time, a node without a seat whose copy has a write
// that they have lost, and the image with that write. leave makes that node release its copy.
func lostWrite(t *testing.T, leave func(n2 *party, write func())) (n1, n2 *party, lost []byte) {
	t.Helper()
	n1, _ = ownerWithImage(t, newParty(t, "east", eastID))
	must(n1, api.ImageCreate, api.ImageCreateRequest{Image: "idle", Size: 1 << 20})
	n2 = n1.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(n1)
	n1.handOver()
	olderFiles, olderJournal := n1.frozen(), n1.journalNow()
	n1.own("")
	n2.copyOf(n1)
	leave(n2, func() {
		n1.write("disk0", bytes.Repeat([]byte("lost"), 1024), 5<<20)
		n2.copyOf(n1)
	})
	lost = n1.read("vms/prod/disk0")
	n1.handOver()
	olderFiles()
	olderJournal()
	n1.restartOwner()
	n1.own("")
	n1.write("disk0", []byte("the other history"), 0)
	return n1, n2, lost
}

func inOrder(n2 *party, write func()) {
	write()
	n2.unseat(false)
}

// alarms returns what `status` says of the node's report.
func (p *party) alarms() (overview.Reports, []overview.Warning) {
	reports := overview.FetchReports(p.patiently(), p.at.Bus.Conn(), []api.Instance{{Node: p.at.Node.Name, Service: events.ServiceReplayer}}, true)
	return reports, reports.Warnings()
}

// awaitKept waits until the node has a new copy, and returns the export that its first alarm names.
func (p *party) awaitKept(owner *party) string {
	p.t.Helper()
	sitetest.Eventually(p.t, "the new copy is level", func() bool {
		s := p.seatStatus()
		return s.State == string(follow.Replaying) && s.Applied.Same(owner.status().Position)
	})
	if p.digest("vms/prod/disk0") != owner.digest("vms/prod/disk0") {
		p.t.Error("the new copy differs from the owner's")
	}
	reports, warnings := p.alarms()
	if len(warnings) == 0 || !warnings[0].Rank.Critical() || len(reports.Diverged) != 1 {
		p.t.Fatalf("alarms: %+v", warnings)
	}
	export := "vms/prod/" + reports.Diverged[0].Images[0]
	if !strings.Contains(warnings[0].Do.String(), "image remove "+export) {
		p.t.Errorf("advice: %s", warnings[0].Do)
	}
	return export
}

func TestDivergedCopyIsKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, n2, lost := lostWrite(t, inOrder)
	n2.seat(events.Master)
	export := n2.awaitKept(n1)
	if !bytes.Equal(n2.read(export), lost) {
		t.Errorf("%s lacks the lost write", export)
	}
	if _, warnings := n2.alarms(); len(warnings) != 1 {
		t.Errorf("an image that has not changed is reported: %+v", warnings)
	}

	n2.unseat(true)
	n2.seat(events.Master)
	if n2.awaitKept(n1) != export || !bytes.Equal(n2.read(export), lost) {
		t.Error("it went with the node's seat")
	}

	seat := api.ToSeat(n2.at.Bus.Conn(), events.SeatID{Directory: n2.id, Node: "n2"})
	if err := api.ImageRemove.Do(n2.patiently(), seat, api.ImageRequest{Image: "disk0"}); err == nil {
		t.Error("a copy removes an image of the directory")
	}
	if err := api.ImageRemove.Do(n2.patiently(), seat, api.ImageRequest{Image: filepath.Base(export)}); err != nil {
		t.Fatal(err)
	}
	n2.copyOf(n1)
	if _, warnings := n2.alarms(); len(warnings) > 0 {
		t.Errorf("after its removal: %+v", warnings)
	}
}

// heldMessages is a journal as a node had it, by sequence.
type heldMessages map[uint64][]byte

func (heldMessages) Has(string) bool { return true }

func (h heldMessages) Read(_ string, from uint64, f func(uint64, []byte) error) (err error) {
	for ; h[from] != nil && err == nil; from++ {
		err = f(from, h[from])
	}
	return err
}

// A killed copy shows only its last checkpoint, and the site's journal has lost what followed.
func TestKilledDivergedCopyIsKept(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, salvaged := range map[string]bool{"with its journal": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			held := heldMessages{}
			n1, n2, lost := lostWrite(t, func(n2 *party, write func()) {
				n2.unseat(false)
				n2.seat(events.Master)
				write()
				own := n2.follower.standbys.Get(n2.id).Status.Copy()
				for sequence := own.Applier.LastSequence(); sequence > 0; sequence-- {
					if m, err := own.Journal.Get(t.Context(), sequence); err == nil { // the oldest are trimmed
						held[sequence] = m.Data
					}
				}
				killed := n2.frozen()
				n2.unseat(false)
				killed()
			})
			if salvaged {
				n2.follower.deps.Lost = held
			}
			n2.seat(events.Master)
			export := n2.awaitKept(n1)
			reports, _ := n2.alarms()
			if partial := reports.Diverged[0].Partial; partial && salvaged || !partial && !bytes.Equal(n2.read(export), lost) {
				t.Errorf("%s lacks the lost write: %+v", export, reports.Diverged)
			}
		})
	}
}

// A copy that was away for long is given up without having been opened.
func TestDivergedCopyOutlivesItsSeat(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	n1, n2, lost := lostWrite(t, inOrder)
	n2.unseat(true)
	if _, warnings := n2.alarms(); len(warnings) != 1 {
		t.Fatalf("alarms: %+v", warnings)
	}
	n2.seat(events.SoftSlave)
	if !bytes.Equal(n2.read(n2.awaitKept(n1)), lost) {
		t.Error("the lost write is gone")
	}
}

func TestDivergedCopyStaysWithoutRoomForBoth(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	n1, n2, _ := lostWrite(t, inOrder)
	var writes atomic.Int32
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpWrite && filepath.Ext(op.Name) == ".img" && strings.Contains(op.Name, ".resync") && writes.Add(1) > 12 {
			return syscall.ENOSPC
		}
		return nil
	}))
	n2.seat(events.Master)
	sitetest.Eventually(t, "the copy says why it stays", func() bool {
		return strings.Contains(n2.seatStatus().Error.String(), standby.ErrNoSpaceForBoth.Error())
	})
	n2.awaitCondition(events.CopyFaulty)
	n2.followOn(vfs.OS())
	n2.seat(events.Master)
	n2.awaitKept(n1)
}

// A replica comes back to a node whose old copy has writes that the primary has lost since.
func TestOutdatedReplicaKeepsWhatOnlyItHas(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := levelPair(t)
	east.handOver()
	olderFiles, olderJournal := east.frozen(), east.journalNow()
	east.own("")
	east.write("disk0", []byte("lost"), 0)
	west.sameAs(east)
	west.release()
	east.handOver()
	olderFiles()
	olderJournal()
	east.restartOwner()
	east.own("")
	east.write("disk0", []byte("else"), 0)
	if err := west.at.Bus.RemoveLog(t.Context(), events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, west.id)); err != nil {
		t.Fatal(err)
	}
	back := &events.AcquireRequested{Assignment: west.assignment(events.Slave, false), Pool: "vms", Path: "/prod", Elsewhere: true}
	if _, err := west.follower.Acquire(west.patiently(), back); err != nil {
		t.Fatal(err)
	}
	if export := "vms/prod/" + west.awaitConflict(); !bytes.HasPrefix(west.read(export), []byte("lost")) {
		t.Errorf("%s lacks the lost write", export)
	}
}

func (p *party) awaitConflict() (name string) {
	p.t.Helper()
	sitetest.Eventually(p.t, "a conflict image is shown", func() bool {
		if names := p.follower.followers.Get(p.id).Kept().Names(); len(names) > 0 {
			name = names[0]
		}
		return name != ""
	})
	return name
}
