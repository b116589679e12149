package journal

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/transport"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/softlog"
)

// fullOwner has a gateway, and disks that refuse one use on demand.
type fullOwner struct {
	bus.Space
	refused  diskspace.Use
	full     atomic.Bool
	refusals atomic.Int64
	gateway  *gateway.Client
	clients  func() []api.KnownClient
	// reopen opens the directory again, after a power loss or in order, and reports whether a recovery began.
	reopen func(powerLost bool) bool
	mark   string // the path of the boot mark
	closed bool   // the test has closed the session itself
}

func (o *fullOwner) Check(u diskspace.Use) error {
	if u != o.refused || !o.full.Load() {
		return nil
	}
	o.refusals.Add(1)
	return bus.ErrFull
}

// startFullOwner also returns a session of disk0, whose first block has pattern 1.
func startFullOwner(t *testing.T, refused diskspace.Use, writeback bool) (*fullOwner, nbd.Device) {
	t.Helper()
	at := sitetest.Start(t, "east")
	o := &fullOwner{Space: guardedSpace(func() error { return nil }), refused: refused}
	withSpace(t, at, o, nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	create(t, d, "disk1", 8<<20)
	d.opened.writer.SetFullTimeout(0)
	o.clients = func() []api.KnownClient { return must(t, at, d, api.ClientList, api.Nothing{}) }
	o.mark = d.opened.clientServer.BootMarkPath()
	o.reopen = func(powerLost bool) bool {
		release(t, s, d, false)
		if powerLost {
			wantNil(t, os.WriteFile(o.mark, []byte("another boot"), 0o600))
		}
		d = acquire(t, s)
		d.opened.writer.SetFullTimeout(0)
		return d.opened.clientServer.HasRecovery()
	}
	id := d.dir.ID
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.DirectoryResolve.Handle(func(context.Context, events.DirectoryName) (api.Directory, error) {
		return api.Directory{ID: id, Role: events.Master}, nil
	}))
	wantNil(t, err)
	t.Cleanup(stop)
	o.gateway, err = gateway.Open(gateway.Config{
		Gateway: true, Data: sitetest.Folder(t), Sites: []gateway.Site{{URL: at.Server.URL()}}, Writeback: writeback, Timeout: sitetest.WaitTimeout, Log: at.Log,
	})
	wantNil(t, err)
	dev, err := o.gateway.Exports().Open(t.Context(), "vms/prod/disk0")
	wantNil(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
		defer cancel()
		o.full.Store(false)
		if !o.closed {
			wantNil(t, dev.Close(ctx))
		}
		wantNil(t, o.gateway.Close(ctx))
	})
	write(t, dev, pattern(1, 4096), 0, true)
	return o, dev
}

func writeByte(t *testing.T, dev nbd.Device) error {
	written := make(chan error, 1)
	dev.Write(t.Context(), []byte{2}, 4096, false, func(err error) { written <- err })
	return <-written
}

func wantBlock(t *testing.T, dev nbd.Device, offset, seed uint64) {
	t.Helper()
	if !bytes.Equal(read(t, dev, offset, 4096), pattern(seed, 4096)) {
		t.Errorf("the block at %d has not pattern %d", offset, seed)
	}
}

func TestGatewayReadsWhileACachedWriteFindsNoRoom(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	o, dev := startFullOwner(t, diskspace.Data, true)
	o.full.Store(true)
	write(t, dev, pattern(2, 4096), 4096, false)
	sitetest.Eventually(t, "the write is refused", func() bool { return o.refusals.Load() > 0 })
	for range 3 {
		wantBlock(t, dev, 0, 1)
	}
	o.full.Store(false)
	wantBlock(t, dev, 4096, 2)
}

// Each write that fails ends a pipe, and with it the calls that are under way.
func TestGatewayReadsFlushesAndOpensBetweenWritesThatFindNoRoom(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	o, dev := startFullOwner(t, diskspace.Data, false)
	o.full.Store(true)
	var writing sync.WaitGroup
	for range 32 {
		writing.Go(func() {
			err := writeByte(t, dev)
			for fault.CodeOf(err) == fault.NoSpace {
				err = writeByte(t, dev)
			}
			if err != nil {
				t.Errorf("a write ends with %v", err)
			}
		})
	}
	sitetest.Eventually(t, "a write is refused", func() bool { return o.refusals.Load() > 0 })
	for range 100 { // without their turn they would need a race won each
		wantBlock(t, dev, 0, 1)
	}
	for range 5 {
		other, err := o.gateway.Exports().Open(t.Context(), "vms/prod/disk1")
		wantNil(t, err)
		flushed := make(chan error, 1)
		other.Flush(t.Context(), func(err error) { flushed <- err })
		wantNil(t, <-flushed, other.Close(t.Context()))
	}
	o.full.Store(false)
	writing.Wait()
}

func TestClosingThatFindsNoRoomIsMadeUpFor(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, writes := range map[string]bool{"on its pipe": false, "on the next, which serves reads": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, dev := startFullOwner(t, diskspace.Admitted, false)
			other, err := o.gateway.Exports().Open(t.Context(), "vms/prod/disk1")
			wantNil(t, err)
			o.full.Store(true)
			if fault.CodeOf(other.Close(t.Context())) != fault.NoSpace || writes && fault.CodeOf(writeByte(t, dev)) != fault.NoSpace {
				t.Error("there was room")
			}
			for range 3 {
				wantBlock(t, dev, 0, 1)
			}
			o.full.Store(false)
			sitetest.Eventually(t, "only disk0 is open", func() bool { return len(o.clients()[0].Open) == 1 })
		})
	}
}

func TestLeavingThatFindsNoRoomIsMadeUpFor(t *testing.T) {
	t.Parallel()
	o, dev := startFullOwner(t, diskspace.Admitted, false)
	o.full.Store(true)
	o.closed = true
	if err := dev.Close(t.Context()); fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("closing ends with %v", err)
	}
	sitetest.Eventually(t, "the gateway has gone", func() bool { return o.clients()[0].State == api.ClientDelayed })
	o.full.Store(false)
	sitetest.Eventually(t, "it is forgotten", func() bool { return len(o.clients()) == 0 })
}

func TestRecoveryWithoutRoomLeadsToReads(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	o, dev := startFullOwner(t, diskspace.Admitted, false)
	o.full.Store(true)
	for _, powerLost := range []bool{true, false} { // one that the journal does not know of is still due
		if !o.reopen(powerLost) {
			t.Errorf("power lost %t: there is no recovery", powerLost)
		}
		wantBlock(t, dev, 0, 1)
	}
	o.full.Store(false)
	sitetest.Eventually(t, "a write is taken", func() bool { return writeByte(t, dev) == nil })
}

// Without the mark nothing would tell of the next power loss.
func TestRecoveryWithoutRoomAnswersNoClientWithoutItsMark(t *testing.T) {
	t.Parallel()
	o, dev := startFullOwner(t, diskspace.Admitted, false)
	o.full.Store(true)
	wantNil(t, os.Remove(o.mark))
	wantNil(t, os.MkdirAll(o.mark+"/in the way", 0o700))
	if !o.reopen(false) {
		t.Fatal("a mark that cannot be read begins no recovery")
	}
	wantNil(t, os.Rename(o.mark, o.mark+".aside"))
	wantBlock(t, dev, 0, 1)
	_, err := os.Stat(o.mark)
	wantNil(t, err)
}

func TestClientThatBeginsARecoveryWithoutRoomIsNotAnsweredWithoutItsMark(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	o := &fullOwner{Space: guardedSpace(func() error { return nil }), refused: diskspace.Admitted}
	withSpace(t, at, o, nil)
	s, _ := start(t, at)
	release(t, s, acquire(t, s), false)
	d := acquire(t, s)
	must(t, at, d, api.ClientSet, api.ClientSetRequest{Window: new(sitetest.WaitTimeout)})
	conn, first, err := attachBare(t, at, d, 1, clientproto.Protocol)
	wantNil(t, err)
	conn.Close()

	o.full.Store(true)
	defer o.full.Store(false)
	mark := d.opened.clientServer.BootMarkPath()
	wantNil(t, os.Remove(mark), os.MkdirAll(mark+"/in the way", 0o700))
	req := api.AttachRequest{Protocol: clientproto.Protocol, Client: 1, State: first.State}
	req.State.Seen = d.opened.claim.Load().Predecessor.Position + 1
	if _, _, err := attachWith(t, at, d, req); err == nil || !d.opened.clientServer.HasRecovery() {
		t.Fatalf("want a recovery and a refusal, which is %v", err)
	}
	wantNil(t, os.RemoveAll(mark))
	conn, _, err = attachWith(t, at, d, req)
	wantNil(t, err)
	conn.Close()
	if boot, err := os.ReadFile(mark); err != nil || len(boot) > 0 {
		t.Errorf("the mark is %q: %v", boot, err)
	}
}

// An entry that waits for room was never answered, so giving it up is no failure of the close.
func TestDirectoryClosesInOrderWhileAnEntryWaitsForRoom(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	o := &fullOwner{Space: guardedSpace(func() error { return nil }), refused: diskspace.Admitted}
	withSpace(t, at, o, nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	o.full.Store(true)
	w := d.opened.writer
	w.LogLater(events.Notice{What: events.RecoveryBegan}.Entry())
	sitetest.Eventually(t, "the writer tries to log the entry", func() bool {
		_, _, publishing := w.Inspect()
		return publishing
	})
	release(t, s, d, false)
}

// cutOff is an image at a soft master whose copy has heard of no write.
type cutOff struct{ *store.Image }

func (cutOff) ObjectVersion(uint64) events.Position                      { return 0 }
func (cutOff) Admits(softlog.Base) error                                 { return nil }
func (c cutOff) Use(_ context.Context, f func(softlog.Base) error) error { return f(c) }

// softMasterOf returns a session on disk0 at a soft master, and the function that delivers its writes. refused lists
// the outcomes.
func softMasterOf(t *testing.T, at *sitetest.Site, d *directory, fsys vfs.FS) (_ nbd.Device, _ *softlog.Deliverer, refused *[]bool) {
	t.Helper()
	log, err := softlog.Open(fsys, filepath.Join(sitetest.Folder(t), "soft", "d"), 1<<30, at.Log)
	od, closed := d.current()
	wantNil(t, err, closed)
	t.Cleanup(func() { wantNil(t, log.Close()) })
	image, _ := od.Store.Lookup("disk0")
	dev, err := log.Export(t.Context(), nbd.Info{}, cutOff{image}, cutOff{image}, 0, 0)
	wantNil(t, err)
	refused = new([]bool)
	return dev, &softlog.Deliverer{
		Log: log, Request: api.AttachRequest{Client: 7, Name: "soft"}, Settled: func(r bool) { *refused = append(*refused, r) },
		Conn: at.Bus.Conn(), Directory: d.dir.ID,
	}, refused
}

func TestSoftWritesWhoseOutcomesWereLostAreLoggedOnce(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	var full atomic.Bool
	dev, courier, refused := softMasterOf(t, at, d, vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpWrite && full.Load() {
			return syscall.ENOSPC
		}
		return nil
	}))
	const writes = 600 // on top of each other, in several batches
	for i := range uint64(writes) {
		write(t, dev, pattern(i, 512), 0, false)
	}
	full.Store(true)
	if err := courier.Deliver(t.Context()); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("without room for outcomes: %v", err)
	}
	full.Store(false)
	wantNil(t, courier.Deliver(t.Context()))
	logged := slices.DeleteFunc(journalOf(t, at, d), func(e logEntry) bool { return e.Request.Client == 0 })
	if len(logged) != writes || len(*refused) != writes || slices.Contains(*refused, true) {
		t.Errorf("%d are logged, with the refusals %v", len(logged), *refused)
	}
	owners := open(t, s, "vms/prod/disk0")
	if !slices.Equal(read(t, owners, 0, 512), pattern(writes-1, 512)) {
		t.Error("the last write is not on top")
	}
	if wantNil(t, owners.Close(t.Context())); len(must(t, at, d, api.ClientList, api.Nothing{})) > 0 {
		t.Error("an idle soft master stays a client")
	}
}

func TestSoftWritesAreCheckedAgainstVersionsAndOtherWriters(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		feature string
		stays   bool // the other writer
		want    []bool
	}{
		"the other has gone":        {want: []bool{true, false, true}},
		"the other is there":        {stays: true, want: []bool{true, true, true}},
		"the other shares it":       {feature: events.FeatureShared, stays: true, want: []bool{true, false, true}},
		"the image is now readonly": {feature: events.FeatureReadOnly, want: []bool{true, true, true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at, s, d, _ := owning(t, 8<<20)
			dev, courier, refused := softMasterOf(t, at, d, vfs.OS())
			write(t, dev, []byte("mine"), 0, false)
			write(t, dev, []byte("apart"), 4<<20, false)
			write(t, dev, []byte("M"), 0, false)
			other := open(t, s, "vms/prod/disk0")
			if write(t, other, []byte("hers"), 0, true); !c.stays {
				wantNil(t, other.Close(t.Context()))
			}
			if c.feature != "" {
				must(t, at, d, api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: c.feature, Enabled: true})
			}
			if wantNil(t, courier.Deliver(t.Context())); !slices.Equal(*refused, c.want) {
				t.Errorf("refused: %v", *refused)
			}
			images := must(t, at, d, api.ImageList, api.Nothing{})
			if len(images) != 2 || string(read(t, open(t, s, images[0].Name), 0, 4))+string(read(t, open(t, s, images[1].Name), 0, 4)) != "hersMine" {
				t.Errorf("the images are %+v", images)
			}
		})
	}
}

// attachBare attaches a client that is no line, and so can say what none would.
func attachBare(t testing.TB, at *sitetest.Site, d *directory, id events.ClientID, protocol int) (*transport.Conn, api.AttachReply, error) {
	t.Helper()
	return attachWith(t, at, d, api.AttachRequest{Protocol: protocol, Client: id, State: api.AttachState{Line: 1}})
}

func attachWith(t testing.TB, at *sitetest.Site, d *directory, req api.AttachRequest) (*transport.Conn, api.AttachReply, error) {
	t.Helper()
	var reply api.AttachReply
	conn, err := transport.Dial(t.Context(), at.Bus.Conn(), func(inbox string) (_ transport.Offer, err error) {
		req.Inbox = inbox
		reply, err = api.ClientAttach.Call(t.Context(), api.ToHost(at.Bus.Conn(), d.dir.ID), req)
		return reply.Offer, err
	})
	return conn, reply, err
}

// sendClosing sends a request that always succeeds, and returns the kind of the answer.
func sendClosing(conn *transport.Conn, number uint64) (kind byte, err error) {
	e := events.Notice{What: events.ImageHeld, Image: 1}.Entry()
	e.Request = events.Request{Client: 1, Number: number}
	conn.Send(true, func(b []byte) []byte { return clientproto.AppendRequest(b, e) })
	frame, err := conn.Next()
	if err != nil {
		return 0, err
	}
	return frame[0], nil
}

func TestClientThatBreaksTheRulesLeavesItsRecordAsItWas(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 8<<20)
	var conn *transport.Conn
	var last uint64
	sitetest.Eventually(t, "a request is answered", func() bool { // on a busy machine a pipe may end by itself
		var err error
		conn, _, err = attachBare(t, at, d, 1, clientproto.Protocol)
		wantNil(t, err)
		t.Cleanup(conn.Close)
		last += 2
		kind, _ := sendClosing(conn, last)
		return kind == clientproto.KindDone
	})
	if kind, err := sendClosing(conn, last-1); err == nil {
		t.Errorf("a lower number gets the answer %d", kind)
	}
	if _, _, err := attachBare(t, at, d, 1, clientproto.Protocol+1); fault.CodeOf(err) != fault.Usage {
		t.Errorf("another protocol: %v", err)
	}
	again, reply, err := attachBare(t, at, d, 1, clientproto.Protocol)
	wantNil(t, err)
	if again.Close(); reply.Last != last {
		t.Errorf("its last request is %d", reply.Last)
	}
}

// BenchmarkJoin shows what clients that are away cost one that comes and leaves.
func BenchmarkJoin(b *testing.B) {
	for _, away := range []events.ClientID{0, 1000} {
		b.Run(fmt.Sprintf("away=%d", away), func(b *testing.B) {
			at, _, d, _ := owning(b, 8<<20)
			join := func(id events.ClientID) *transport.Conn {
				conn, _, err := attachBare(b, at, d, id, clientproto.Protocol)
				wantNil(b, err)
				return conn
			}
			for id := range away {
				join(id + 1).Close()
			}
			for b.Loop() {
				conn := join(away + 1)
				conn.Send(true, (&clientproto.Call{ID: 1, Verb: clientproto.Leave}).Append)
				_, err := conn.Next()
				conn.Close()
				wantNil(b, err)
			}
		})
	}
}
