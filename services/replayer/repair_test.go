package replayer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host/repair"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

const (
	repairedSize = 1 << 20
	repairedDisk = "vms/prod/disk0"
)

// filledOwner makes a node the owner of a directory whose image disk0 is full of noise, and returns that.
func (p *party) filledOwner() []byte {
	p.t.Helper()
	p.own("")
	must(p, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: repairedSize})
	data := noise(repairedSize)
	p.write("disk0", data, 0)
	sitetest.Eventually(p.t, "it is applied", func() bool { s := p.status(); return s.Applied.Same(s.Position) })
	return data
}

// standbyOf starts another node with a standby that is level with p.
func (p *party) standbyOf(node string) *party {
	p.t.Helper()
	other := p.neighbour(node)
	other.follower.directories.Apply(&events.DirectoryMapped{Directory: p.id, Node: p.at.Node.Name, Role: p.directory().Role})
	other.seat(events.Master)
	other.copyOf(p)
	return other
}

// firstLayer returns the name of the file that has what filledOwner wrote. suffix is ".img" or ".sum".
func (p *party) firstLayer(suffix string) string {
	return filepath.Join(p.at.Node.ReplicaDir(p.id), "layers", "1"+suffix)
}

func (p *party) overwriteFile(name string, data []byte, offset int64) {
	p.t.Helper()
	file, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteAt(data, offset)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

// rot changes eight bytes of some blocks in the node's first layer.
func (p *party) rot(blocks ...int64) {
	p.t.Helper()
	for _, block := range blocks {
		p.overwriteFile(p.firstLayer(".img"), []byte("8 bytes!"), block*store.BlockSize+100)
	}
}

// fileHas reports whether the node's first layer has the right bytes in a block.
func (p *party) fileHas(want []byte, block int) bool {
	data, err := os.ReadFile(p.firstLayer(".img"))
	from, to := block*store.BlockSize, (block+1)*store.BlockSize
	return err == nil && len(data) >= to && bytes.Equal(data[from:to], want[from:to])
}

func readBlock(dev nbd.Device, block int) ([]byte, error) {
	data := make([]byte, store.BlockSize)
	return data, dev.ReadAt(context.Background(), data, uint64(block)*store.BlockSize)
}

// readsBlock checks one block of an export, on a new session.
func (p *party) readsBlock(export string, want []byte, block int) {
	p.t.Helper()
	dev := p.open(export)
	defer func() { _ = dev.Close(context.Background()) }()
	if got, err := readBlock(dev, block); err != nil || !bytes.Equal(got, want[block*store.BlockSize:][:store.BlockSize]) {
		p.t.Fatalf("%s: block %d of %s is wrong: %v", p.at.Node.Name, block, export, err)
	}
}

// failsBlock checks that a block of disk0 gives EIO, and that the session then reads the next block.
func (p *party) failsBlock(block int) error {
	p.t.Helper()
	dev := p.open(repairedDisk)
	defer func() { _ = dev.Close(context.Background()) }()
	_, failure := readBlock(dev, block)
	if _, err := readBlock(dev, block+1); nbd.Errno(failure) != wire.EIO || err != nil {
		p.t.Fatalf("%s: block %d: %v; the next: %v", p.at.Node.Name, block, failure, err)
	}
	return failure
}

// awaitRepairEvents waits until the events of the node's repairs count that many blocks, and returns them.
func (p *party) awaitRepairEvents(blocks uint64) (all []*events.LifecycleNoted) {
	p.t.Helper()
	sitetest.Eventually(p.t, fmt.Sprintf("events count %d blocks", blocks), func() bool {
		state, err := p.at.Bus.State(p.t.Context(), events.StreamLifecycle)
		sum := uint64(0)
		all = nil
		return err == nil && p.at.Bus.ReadTo(p.t.Context(), events.StreamLifecycle, state.First, state.Last, func(m bus.Message) error {
			fact, err := events.Unmarshal(m.Data)
			if note, ok := fact.(*events.LifecycleNoted); ok && note.What == events.BlocksRepaired && note.Node == p.at.Node.Name {
				all, sum = append(all, note), sum+note.Repair.Blocks
			}
			return err
		}) == nil && sum == blocks
	})
	return all
}

func TestTheNextOwnerRepairsWhatItServes(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	n2, _ := n1.standbyOf("n2"), n1.standbyOf("n3")
	n1.handOver()
	n2.unseat(false)
	n2.rot(5)
	n2.own("")

	dev := n2.open(repairedDisk)
	defer func() { _ = dev.Close(context.Background()) }()
	var readers sync.WaitGroup
	for range 20 {
		readers.Go(func() {
			if got, err := readBlock(dev, 5); err != nil || !bytes.Equal(got, want[5*store.BlockSize:][:store.BlockSize]) {
				t.Errorf("a wrong block was read: %v", err)
			}
		})
	}
	readers.Wait()
	event := n2.awaitRepairEvents(1)[0]
	if event.With != "disk0" || *event.Repair != (events.RepairNote{Blocks: 1, Offset: 5 * store.BlockSize, Length: store.BlockSize, Source: "node n3"}) {
		t.Errorf("%+v, %+v", event, event.Repair)
	}
	if s := n2.status(); !n2.fileHas(want, 5) || s.RepairedBlocks != 1 || s.ReadErrors > 0 || s.NeedAttention() {
		t.Errorf("the file is not repaired, or the status is %+v", s.Damage)
	}
}

func TestEveryKindOfReadIsRepaired(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	must(n1, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "s"})
	must(n1, api.SnapProtect, api.SnapRequest{Image: "disk0", Snapshot: "s"})
	must(n1, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "s", NewName: "clone"})
	n2 := n1.standbyOf("n2")
	for i, p := range []*party{n1, n2} {
		for j, export := range []string{repairedDisk, repairedDisk + "@s", "vms/prod/clone"} {
			p.rot(int64(10*i + j))
			p.readsBlock(export, want, 10*i+j)
		}
	}
	if got := n2.awaitRepairEvents(3)[0].Repair.Source; got != "node "+n1.at.Node.Name {
		t.Errorf("the standby names its source %q", got)
	}
	if reports, _ := n2.alarms(); len(reports.Standbys[n2.id]) != 1 || reports.Standbys[n2.id][0].RepairedBlocks != 3 {
		t.Errorf("the standby reports %+v", reports.Standbys)
	}

	n1.rot(30, 31)
	at := uint64(30*store.BlockSize + 100)
	must(n1, api.ImageCompare, api.ImageCompareRequest{Image: "disk0", Offset: at, Compare: want[at:][:3], Data: []byte("new")})
	copy(want[at:], "new")
	n1.write("disk0", []byte("part"), 31*store.BlockSize) // onto a bad block, which the applier does not wait for
	copy(want[31*store.BlockSize:], "part")
	sitetest.Eventually(t, "it is applied", func() bool { s := n1.status(); return s.Applied.Same(s.Position) })
	if !bytes.Equal(n1.read(repairedDisk), want) {
		t.Error("partial writes onto bad blocks have changed other bytes")
	}
}

func TestPeersRepairEachOther(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newPair(t)
	want := east.filledOwner()
	west.follow()
	west.sameAs(east)
	e2 := east.standbyOf("e2")
	west.rot(1)
	west.readsBlock(repairedDisk, want, 1)

	west.rot(2)
	east.rot(2) // east's host asks its standby for west
	west.readsBlock(repairedDisk, want, 2)
	sitetest.Eventually(t, "east repairs what it has found", func() bool { return east.fileHas(want, 2) })

	east.rot(3)
	e2.rot(3)
	east.readsBlock(repairedDisk, want, 3)
	sitetest.Eventually(t, "the standby repairs what it has found", func() bool { return e2.fileHas(want, 3) })
	if got := east.awaitRepairEvents(2); got[0].Repair.Source != "node e2" || got[1].Repair.Source != "site west" {
		t.Errorf("east has used %+v and %+v", got[0].Repair, got[1].Repair)
	}
}

// It does not run in parallel: beside other tests the repair lasts for seconds, and is then no single burst.
func TestImageRepairRestoresCutFiles(t *testing.T) {
	tier.Medium(t)
	east, west := newPair(t)
	want := east.filledOwner()
	must(east, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	west.follow()
	west.sameAs(east)
	if err := os.Truncate(east.firstLayer(".img"), repairedSize/4); err != nil {
		t.Fatal(err)
	}
	east.rot(3)
	const blocks = repairedSize/4*3/store.BlockSize + 1
	if r := must(east, api.ImageRepair, api.ImageRequest{Image: "disk0"}); r.Damaged != blocks || r.Repaired != blocks || len(r.Left) > 0 {
		t.Errorf("%+v", r)
	}
	if got, err := os.ReadFile(east.firstLayer(".img")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file is not what the replica has: %v", err)
	}
	if s := east.status(); s.NeedAttention() || len(east.awaitRepairEvents(blocks)) > 3 {
		t.Errorf("the burst took many events, or the status is %+v", s.Damage)
	}
	if _, err := ask(west, api.ImageRepair, api.ImageRequest{Image: "disk0"}); fault.CodeOf(err) != fault.NotPrimary {
		t.Errorf("at a replica: %v", err)
	}
}

// Without its checksum a block is known only by its object's version, which a writer keeps changing.
func TestRepairOfABusyObjectWithoutChecksums(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	n2 := n1.standbyOf("n2")
	n1.handOver()
	n2.unseat(false)
	for i, p := range []*party{n1, n2} {
		p.rot(int64(10+i), int64(20+i))
		p.overwriteFile(p.firstLayer(".sum"), make([]byte, 4), int64(4*(10+i)))
	}
	n1.own("")
	n2.seat(events.Master)
	sitetest.Eventually(t, "the standby follows", func() bool { return n2.seatStatus().Applied.Same(n1.status().Position) })
	stop := meanwhile(t, func(i int) { n1.write("disk0", []byte(fmt.Sprint(i)), 0) })
	for i, p := range []*party{n1, n2} {
		p.readsBlock(repairedDisk, want, 10+i)
		p.readsBlock(repairedDisk, want, 20+i)
	}
	stop()
	n2.copyOf(n1)
}

func TestBlockWithoutAGoodCopy(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	must(n1, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "s"})
	n2 := n1.standbyOf("n2")
	rebuilt := n2.follower.standbys.Get(n2.id).Repairer.RebuiltAt
	n1.rot(7)
	n2.rot(7)
	if err := n1.failsBlock(7); !strings.Contains(err.Error(), "node n2: it has no good copy") {
		t.Errorf("the error is %v", err)
	}
	_ = n2.failsBlock(7)
	reports := overview.FetchReports(t.Context(), n1.at.Bus.Conn(), []api.Instance{
		{Node: n1.at.Node.Name, Service: events.ServiceJournal}, {Node: "n2", Service: events.ServiceReplayer},
	}, false)
	warnings := reports.Rows([]api.Directory{{ID: n1.id, Name: "vms/prod", State: overview.Mapped}})[0].Warnings()
	const damage = "image disk0 cannot be read at 28672 (4KiB), nor in snapshots disk0@s"
	if len(warnings) != 2 || !strings.HasPrefix(warnings[0].Message.String(), damage) || !strings.Contains(warnings[1].Message.String(), "node n2, "+damage) {
		t.Errorf("%+v", warnings)
	}
	n2.follower.standbys.Get(n2.id).ProbeDisk()
	sitetest.Eventually(t, "policy hears of it", func() bool { return n2.condition().Damaged })
	sitetest.Eventually(t, "listeners hear of both", func() bool { return len(n1.notes(events.ReadFailed)) == 2 })
	if c := n2.condition(); c.Condition != events.CopySound || c.Failing != "" {
		t.Errorf("%+v", c)
	}

	copy(want[7*store.BlockSize:], bytes.Repeat([]byte("cure"), store.BlockSize/4))
	n1.write("disk0", want[7*store.BlockSize:][:store.BlockSize], 7*store.BlockSize)
	n1.readsBlock(repairedDisk, want, 7)
	n2.readsBlock(repairedDisk, want, 7)
	if u := n1.status().Unreadable; len(u) != 1 || !u[0].NotInImage {
		t.Errorf("only the snapshot is damaged, but the status has %+v", u)
	}
	must(n1, api.SnapRemove, api.SnapRequest{Image: "disk0", Snapshot: "s"})
	sitetest.Eventually(t, "no damage is left", func() bool { return !n1.status().NeedAttention() && !n2.seatStatus().NeedAttention() })
	if !n2.follower.standbys.Get(n2.id).Repairer.RebuiltAt.Equal(rebuilt) {
		t.Error("the standby was rebuilt")
	}
}

func TestKnownDamageIsRepairedAfterARestart(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	n2 := n1.standbyOf("n2")
	n1.rot(7)
	n2.rot(7)
	_ = n1.failsBlock(7)
	n1.handOver()
	n2.overwriteFile(n2.firstLayer(".img"), want, 0)
	n1.own("")
	sitetest.Eventually(t, "it is repaired without a read", func() bool { return n1.fileHas(want, 7) })
}

func TestReadFailsAtOnceWithoutACopyToAsk(t *testing.T) {
	t.Parallel()
	east := newParty(t, "east", eastID)
	east.filledOwner()
	east.rot(7)
	if err := east.failsBlock(7); !strings.HasSuffix(err.Error(), "there is no other copy") {
		t.Error(err)
	}
	east.says(events.StreamPools, &events.MirrorEnabled{Pool: "vms"})
	east.says(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: "0123456789abcdef", Site: "west", Direction: events.SendOnly})
	sitetest.Eventually(t, "the peer is named", func() bool { return strings.Contains(east.failsBlock(7).Error(), "site west: it only receives") })
}

func TestDiskThatRefusesRepairsIsFailing(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	var refusing atomic.Bool
	n1 := newParty(t, "east", eastID)
	want := n1.filledOwner()
	n2 := n1.neighbour("n2")
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if refusing.Load() && op.Kind == vfstest.OpWrite && filepath.Ext(op.Name) == ".img" {
			return syscall.EIO
		}
		return nil
	}))
	n2.seat(events.Master)
	n2.copyOf(n1)
	refusing.Store(true)
	n2.overwriteFile(n2.firstLayer(".img"), make([]byte, store.BlockSize), 7*store.BlockSize)
	n2.readsBlock(repairedDisk, want, 7)
	sitetest.Eventually(t, "policy hears of it", func() bool { return strings.Contains(n2.condition().Failing, "repairs cannot be written") })
	refusing.Store(false)
	sitetest.Eventually(t, "it is repaired", func() bool { return n2.fileHas(want, 7) })
}

func TestCopiesRefuseStrangersAndLargeRequests(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.filledOwner()
	e2 := east.standbyOf("e2")
	self, peer := east.at.Node.Site.UUID, west.at.Node.Site.UUID
	object := func(blocks uint64) []map[string]any {
		return []map[string]any{{"layer": 1, "index": 0, "blocks": store.BlockRange(0, blocks)}}
	}
	for _, c := range []struct {
		node, site string
		objects    []map[string]any
		want       fault.Code
	}{
		{"", peer, object(repair.DataBlocksMax), ""},
		{"e2", self, object(1), ""},
		{"", "0123456789abcdef", object(1), fault.Denied},
		{"e2", peer, object(1), fault.Denied},
		{"", peer, object(repair.DataBlocksMax + 1), fault.Usage},
		{"", peer, object(0), fault.Usage},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := api.Retyped[any, any](repair.VerifyBlocks).Do(ctx, api.ToSeat(e2.at.Bus.Conn(), events.SeatID{Directory: east.id, Node: c.node}),
			map[string]any{"site": c.site, "objects": c.objects, "depth": store.ReadData})
		if cancel(); (err == nil) != (c.want == "") || err != nil && fault.CodeOf(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
