package repair_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host"
	"tidemark/internal/host/repair"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

const (
	directory = events.DirectoryID("0123456789abcdef")
	tag       = 0x1001
)

// node has a store with one small image. All nodes apply the same entries, each as far as the test says.
type node struct {
	t  *testing.T
	at *sitetest.Site
	st *store.Store
}

func block(fill byte) []byte { return bytes.Repeat([]byte{fill}, store.BlockSize) }

// newNode returns a node whose image has 1, 2 and 3 in its first blocks.
func newNode(t *testing.T, at *sitetest.Site, fsys vfs.FS) *node {
	t.Helper()
	st, err := store.Create(fsys, sitetest.Folder(t), store.Identity{Directory: directory, History: "h"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = st.Close() })
	n := &node{t, at, st}
	claim, _ := events.TagClaimed{Tag: tag, Site: "s"}.Encode(1)
	n.apply(claim)
	n.log(0, events.ImageCreated{Image: 1, Name: "disk", Size: 1 << 20, ObjectSize: 1 << 20})
	n.log(0, events.Written{Image: 1, Data: bytes.Join([][]byte{block(1), block(2), block(3)}, nil)})
	return n
}

func (n *node) apply(message []byte) {
	n.t.Helper()
	m, err := events.DecodeJournal(message)
	if err == nil {
		err = n.st.Apply(m, 1)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) log(before events.Position, e events.Event) {
	b := events.NewBatchBuilder(nil)
	b.Append(events.Entry{Before: []events.Position{before}, Event: e})
	message, _ := b.Seal(tag, n.st.Applied(), 0, 2)
	n.apply(message)
}

func (n *node) write(offset uint64, data []byte) {
	n.log(n.st.Applied().Position, events.Written{Image: 1, Offset: offset, Data: data})
}

func (n *node) rot(block int64) {
	n.t.Helper()
	file, err := os.OpenFile(filepath.Join(n.st.Folder(), "layers", "1.img"), os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteAt([]byte("rot"), block*store.BlockSize+4000)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// serve answers at the seat of a standby, or of the owner if name is empty.
func (n *node) serve(name string, handlers ...rpc.Handler) {
	n.t.Helper()
	stop, err := rpc.Serve(n.t.Context(), n.at.Bus.Conn(), n.at.Log, api.AtSeat(events.SeatID{Directory: directory, Node: name}, handlers)...)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(stop)
}

// source has the handlers that an owner serves to its followers.
func (n *node) source() []rpc.Handler {
	service := host.NewService("test", n.at.Bus, n.at.Node, nil, n.at.Log)
	return source.Server{ID: directory, Store: n.st, Followers: source.Admission{Service: service}, Complete: func() bool { return true }}.Handlers()
}

// standBy serves the node's blocks as a standby. It calls asked before each answer.
func (n *node) standBy(name string, asked func() error) {
	n.serve(name, append(n.source(), repair.Handlers(n.st.Integrity(), repair.Copies{Directory: directory}, func(string) error { return asked() })...)...)
}

func always() error { return nil }

// repairer returns a repairer whose other copies are the named standbys and, if the first name is empty, the owner.
func (n *node) repairer(timeouts repair.Timeouts, names ...string) *repair.Repairer {
	others := repair.Copies{Conn: n.at.Bus.Conn(), Self: n.at.Node.Site.UUID, Directory: directory, Nodes: func() []string { return names }}
	if names[0] == "" {
		others.Owner = func() string { return "" }
	}
	r := repair.New(repair.Config{
		Store: n.st, Others: others, Tally: &repair.Tally{}, Log: n.at.Log, Timeouts: timeouts,
		Emit: func(string, events.Lifecycle, string, *events.RepairNote) {},
	})
	n.t.Cleanup(r.Close)
	return r
}

func (n *node) read(r *repair.Repairer, block int64) ([]byte, error) {
	image, _ := n.st.Image(1)
	data := make([]byte, store.BlockSize)
	return data, r.Read(n.t.Context(), func() error {
		_, err := image.ReadAt(data, block*store.BlockSize)
		return err
	})
}

func (n *node) reads(r *repair.Repairer, block int64, want []byte) {
	n.t.Helper()
	if got, err := n.read(r, block); err != nil || !bytes.Equal(got, want) {
		n.t.Fatalf("block %d begins with %v: %v", block, got[:8], err)
	}
}

func endless() repair.Timeouts {
	return repair.Timeouts{Read: time.Hour, Wait: time.Hour, Site: time.Hour, Peer: time.Hour}
}

// hanging never answers.
func hanging() rpc.Handler {
	return api.Retyped[map[string]any, api.Nothing](repair.VerifyBlocks).Handle(directory, func(ctx context.Context, _ map[string]any) (api.Nothing, error) {
		<-ctx.Done()
		return api.Nothing{}, ctx.Err()
	})
}

func pair(t *testing.T) (ours, theirs *node) {
	t.Helper()
	t.Parallel()
	at := sitetest.Start(t, "east")
	return newNode(t, at, vfs.OS()), newNode(t, at, vfs.OS())
}

func TestACopyThatHangsDelaysNoOther(t *testing.T) {
	ours, theirs := pair(t)
	theirs.serve("a", hanging())
	theirs.standBy("b", always)
	ours.rot(1)
	ours.reads(ours.repairer(endless(), "a", "b", "dead"), 1, block(2))
}

func TestAReadGivesUpWithEIO(t *testing.T) {
	ours, theirs := pair(t)
	theirs.serve("a", hanging())
	timeouts := endless()
	timeouts.Read = 50 * time.Millisecond
	r := ours.repairer(timeouts, "a")
	ours.rot(1)
	if _, err := ours.read(r, 1); !errors.Is(err, syscall.EIO) || clientproto.IsTransient(err) {
		t.Errorf("a gateway would repeat a read that fails with %v", err)
	}
	ours.reads(r, 2, block(3)) // while the attempt goes on
}

func TestACopyThatIsAwayIsWaitedForOnce(t *testing.T) {
	ours, theirs := pair(t)
	var asked, readyAfter atomic.Int64
	theirs.standBy("a", func() error {
		if asked.Add(1) <= readyAfter.Load() {
			return fault.New(fault.NotReady, "it is being opened")
		}
		return nil
	})
	readyAfter.Store(2)
	ours.rot(0)
	ours.reads(ours.repairer(endless(), "a"), 0, block(1))

	timeouts := endless()
	timeouts.Wait = 150 * time.Millisecond
	r := ours.repairer(timeouts, "a")
	readyAfter.Store(1 << 20)
	ours.rot(1)
	ours.rot(2)
	if _, err := ours.read(r, 1); err == nil || !strings.Contains(err.Error(), "node a: it is being opened") {
		t.Fatal(err)
	}
	_, _ = ours.read(r, 1) // the first wait may have ended just short of the limit
	before := asked.Load()
	if _, err := ours.read(r, 2); err == nil || asked.Load() > before+1 {
		t.Errorf("for another block it was asked %d times: %v", asked.Load()-before, err)
	}
}

func TestACopyThatLagsIsAwaited(t *testing.T) {
	ours, theirs := pair(t)
	ours.rot(1)
	ours.write(store.BlockSize, []byte("part")) // the checksum is lost with it
	var asked atomic.Int64
	theirs.standBy("a", func() error {
		if asked.Add(1) == 2 {
			theirs.write(store.BlockSize, []byte("part"))
		}
		return nil
	})
	ours.reads(ours.repairer(endless(), "a"), 1, append([]byte("part"), block(2)[4:]...))
}

func TestADelayedCopyIsTheLastResort(t *testing.T) {
	ours, theirs := pair(t)
	theirs.standBy("a", always)
	ours.write(2*store.BlockSize, block(9))
	ours.rot(1)
	ours.rot(2)
	timeouts := endless()
	timeouts.Wait = 50 * time.Millisecond
	r := ours.repairer(timeouts, "a")
	ours.reads(r, 1, block(2))
	if got, err := ours.read(r, 2); err == nil {
		t.Errorf("the block that it lacks was read as %v", got[:8])
	}
}

func TestRepairFromTheOwner(t *testing.T) {
	ours, theirs := pair(t)
	theirs.standBy("", always)
	ours.rot(1)
	ours.reads(ours.repairer(endless(), ""), 1, block(2))
}

// In an outdated file of users, the journal service may not send the requests of repairs.
func TestADeniedRequestFailsAtOnceAndSaysWhy(t *testing.T) {
	ours, _ := pair(t)
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, Users: []*server.User{{
		Username: "journal", Password: "journal",
		Permissions: &server.Permissions{Publish: &server.SubjectPermission{Allow: []string{api.HostSubject("*", api.HistoryRead)}}},
	}}})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(s.Shutdown)
	nc, err := nats.Connect("", nats.InProcessServer(s), nats.UserInfo("journal", "journal"), nats.Timeout(time.Minute), bus.Reporting(ours.at.Log))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	r := ours.repairer(endless(), "a")
	r.Others.Conn, r.Others.Permissions = nc, repair.WatchPermissions(nc, ours.at.Log)
	for block := range int64(2) {
		ours.rot(block)
		if _, err := ours.read(r, block); !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "tidemark access users") {
			t.Fatal(err)
		}
	}
	if sent := nc.Stats().OutMsgs; sent != 1 {
		t.Errorf("%d requests were sent", sent)
	}
}

// faultyPair is pair, except that one kind of operation on our data files fails with fail's result, once broken is set.
func faultyPair(t *testing.T, kind vfstest.OpKind, fail func() error) (ours, theirs *node, broken *atomic.Bool) {
	t.Helper()
	t.Parallel()
	at, broken := sitetest.Start(t, "east"), new(atomic.Bool)
	return newNode(t, at, vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if broken.Load() && op.Kind == kind && filepath.Ext(op.Name) == ".img" {
			return fail()
		}
		return nil
	})), newNode(t, at, vfs.OS()), broken
}

func TestARepairThatCannotBeWrittenIsServed(t *testing.T) {
	ours, theirs, broken := faultyPair(t, vfstest.OpWrite, func() error { return syscall.EROFS })
	theirs.standBy("a", always)
	r := ours.repairer(endless(), "a", "dead")
	ours.rot(0)
	ours.rot(2)
	broken.Store(true)
	image, _ := ours.st.Image(1)
	got := make([]byte, 3*store.BlockSize)
	err := r.Read(t.Context(), func() error {
		_, err := image.ReadAt(got, 0)
		return err
	})
	if err != nil || !bytes.Equal(got, slices.Concat(block(1), block(2), block(3))) {
		t.Fatalf("wrong bytes were read: %v", err)
	}
	if b := r.Describe(); b.DamagedBlocks != 2 || !strings.Contains(b.Unrepaired, "could not be written") || r.Total()+r.FailedReads() > 0 {
		t.Errorf("%+v, %d repairs, %d failed reads", b, r.Total(), r.FailedReads())
	}

	broken.Store(false)
	ours.write(0, []byte("part"))
	if _, err := image.ReadAt(got[:store.BlockSize], 0); err == nil {
		t.Error("a block was served as it was before a write")
	}
	theirs.write(0, []byte("part"))
	if result, err := r.Repair(t.Context(), ours.st.Integrity().Damaged()...); err != nil || result.Repaired != 2 {
		t.Errorf("once the disk works: %+v, %v", result, err)
	}
}

func TestIOErrorsCountWithoutARepair(t *testing.T) {
	ours, theirs, broken := faultyPair(t, vfstest.OpRead, func() error { return syscall.EIO })
	theirs.standBy("a", func() error { return errors.New("it sends nothing") })
	r := ours.repairer(endless(), "a")
	broken.Store(true)
	if _, err := ours.read(r, 1); err == nil || r.Tally.IOErrors() != 1 || r.FailedReads() != 1 {
		t.Errorf("%d I/O errors and %d failed reads after %v", r.Tally.IOErrors(), r.FailedReads(), err)
	}
}

func TestAHungDiskBlocksNoDescription(t *testing.T) {
	tier.Medium(t)
	hung, resume := make(chan struct{}, 1), make(chan struct{})
	ours, theirs, broken := faultyPair(t, vfstest.OpWrite, func() error { wait.Wake(hung); <-resume; return nil })
	theirs.standBy("a", func() error { return errors.New("it sends nothing") })
	r := ours.repairer(endless(), "a")
	ours.rot(1)
	_, _ = ours.read(r, 1)
	sitetest.Eventually(t, "the damage is described", func() bool { return r.Describe().DamagedBlocks == 1 })
	broken.Store(true)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer close(resume)
	writing.Go(func() { ours.write(0, block(9)) })
	<-hung
	if b := r.Describe(); b.DamagedBlocks != 1 {
		t.Errorf("%+v", b)
	}
}

func TestRepairsThatDoNotHoldEndTheRead(t *testing.T) {
	ours, theirs, broken := faultyPair(t, vfstest.OpRead, func() error { return syscall.EIO })
	theirs.standBy("a", always)
	r := ours.repairer(endless(), "a")
	broken.Store(true)
	for range 2 {
		if _, err := ours.read(r, 1); !errors.Is(err, syscall.EIO) {
			t.Fatal(err)
		}
	}
	if r.Tally.Failing(time.Now()) == nil {
		t.Errorf("the disk is not failing after %d repairs", r.Total())
	}
}
