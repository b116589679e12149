package journal

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
)

// replaceLease ends the service's lease, as a revocation does, and gives it one that outlasts the test.
func replaceLease(s *Service) {
	if old := s.lease.Load(); old != nil {
		old.End()
	}
	l := lease.New()
	l.Renewed(time.Now().Add(sitetest.Distant))
	s.Leased(l)
}

func TestSessionGoesOnOnlyIfNoOtherNodeWrote(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const image = "vms/prod/disk0"
	before, held, foreign := pattern(1, 4096), pattern(2, 4096), pattern(3, 4096)
	for name, c := range map[string]struct {
		abandoned bool
		writer    string // the node that writes meanwhile, as a suffix of this one's name
		want      []byte
	}{
		"nothing happened":      {want: held},
		"its client hung up":    {abandoned: true, want: before},
		"another node wrote":    {writer: "-other", want: foreign},
		"another process wrote": {want: foreign},
	} {
		t.Run(name, func(t *testing.T) {
			at := sitetest.Start(t, "east")
			s, _ := start(t, at)
			replaceLease(s)
			d := acquire(t, s)
			create(t, d, "disk0", 1<<20)
			dev := open(t, s, image)
			write(t, dev, before, 0, false)
			replaceLease(s)
			release(t, s, d, false)
			answers := []<-chan error{later(t, dev, pattern(4, 4096), 0, false), later(t, dev, held, 0, true)}
			if c.abandoned {
				dev.(nbd.Abandoner).Abandon()
			}
			if bytes.Equal(c.want, foreign) {
				other := *at
				other.Node.Name += c.writer
				rival, stop := start(t, &other)
				acquire(t, rival)
				write(t, open(t, rival, image), foreign, 0, true)
				stop()
			}
			acquire(t, s)
			goesOn := bytes.Equal(c.want, held)
			for _, err := range []error{<-answers[0], <-answers[1], dev.ReadAt(t.Context(), make([]byte, 1), 0)} {
				if goesOn && err != nil || !goesOn && fault.CodeOf(err) != fault.Fenced {
					t.Errorf("a request is answered with %v", err)
				}
			}
			if wait.Fired(dev.Ended()) == goesOn || !bytes.Equal(read(t, open(t, s, image), 0, 4096), c.want) {
				t.Errorf("wrong content, or wrongly ended (%t)", wait.Fired(dev.Ended()))
			}
		})
	}
}

func TestSessionDoesNotGoOnOverALostTail(t *testing.T) {
	t.Parallel()
	tags := []events.TagClaimed{
		{Mark: events.Mark{Position: events.At(1, 0)}},
		{Reason: events.TagOpened, Predecessor: events.Mark{Position: events.At(1, 5)}},
	}
	for logged, want := range map[uint32]bool{4: true, 5: true, 6: false} {
		if continues(tags, &tags[0], events.At(1, logged)) != want {
			t.Errorf("logged up to entry %d, the journal has 5: want %t", logged, want)
		}
	}
}

// A forced write that only waits for another site is in the journal, and may have been overwritten since.
func TestResumedSessionDoesNotRepeatALoggedWrite(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	replaceLease(s)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	configure(t, at, d, events.JournalSettings{Synchronous: events.AwayWait})
	sitetest.Eventually(t, "flushes wait", d.opened.syncMirror.Enabled)
	first, second, newer := open(t, s, "vms/prod/disk0"), open(t, s, "vms/prod/disk0"), pattern(2, 4096)
	forced := later(t, first, pattern(1, 4096), 0, true)
	write(t, second, newer, 0, false)
	replaceLease(s)
	release(t, s, d, false)
	d = acquire(t, s)
	write(t, second, newer, 4096, false)
	wantNil(t, d.opened.Applier.Sync(t.Context()))
	if len(forced) > 0 {
		t.Fatalf("the forced write is answered with %v, although no other site has it", <-forced)
	}
	configure(t, at, d, events.JournalSettings{})
	if wantNil(t, <-forced); !bytes.Equal(read(t, second, 0, 4096), newer) {
		t.Error("the older write has replaced the newer one")
	}
}

// stuckDevice never answers a write, and does not return from it until it is released.
type stuckDevice struct {
	nbd.Device
	entered, release chan struct{}
}

func (d stuckDevice) Write(context.Context, []byte, uint64, bool, func(error)) {
	close(d.entered)
	<-d.release
}

// The NBD server reuses a write's buffer once it is answered.
func TestBorrowedWriteIsAnsweredWhenNoBindingReadsIt(t *testing.T) {
	t.Parallel()
	s, _ := start(t, sitetest.Start(t, "east"))
	replaceLease(s)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	dev, _ := open(t, s, "vms/prod/disk0").(*resumable)
	stuck, answer := stuckDevice{dev.binding().Device, make(chan struct{}), make(chan struct{})}, make(chan error, 2)
	write(t, dev, pattern(1, 4096), 0, false)
	b := *dev.binding() // a copy, because the session's watch reads the binding without the lock
	b.Device = stuck
	dev.mu.Lock()
	dev.bound = &b
	dev.mu.Unlock()
	go dev.Write(t.Context(), pattern(2, 4096), 0, false, func(err error) { answer <- err })
	<-stuck.entered
	replaceLease(s)
	release(t, s, d, false)
	acquire(t, s)
	write(t, dev, pattern(3, 4096), 4096, false)
	early := len(answer) > 0
	close(stuck.release)
	if wantNil(t, <-answer); early || !bytes.Equal(read(t, dev, 0, 4096), pattern(2, 4096)) {
		t.Errorf("wrong content, or answered while the earlier life had the buffer (%t)", early)
	}
}

// BenchmarkNBDWrite shows what it costs that a session can be resumed. It has one NATS server in both cases, so the
// share is larger than in a cluster.
func BenchmarkNBDWrite(b *testing.B) {
	for _, size := range []int{4 << 10, 1 << 20} {
		for _, resumable := range []bool{false, true} {
			b.Run(fmt.Sprintf("%dKiB/resumable=%t", size>>10, resumable), func(b *testing.B) {
				at := sitetest.Start(b, "east")
				s, _ := start(b, at)
				if resumable {
					replaceLease(s)
				}
				create(b, acquire(b, s), "disk0", 16<<20)
				od, err := new(net.ListenConfig).Listen(b.Context(), "tcp", "127.0.0.1:0")
				wantNil(b, err)
				sitetest.Run(b, func(ctx context.Context) error {
					return nbd.New(nbd.Config{Exports: s.Exports(), Log: at.Log}).Serve(ctx, od)
				})
				conn, err := nbdclient.Dial(b.Context(), "tcp", od.Addr().String(), "vms/prod/disk0")
				wantNil(b, err)
				block := pattern(1, size)
				b.ReportAllocs()
				for n := 0; b.Loop(); n++ {
					wantNil(b, conn.WriteAt(b.Context(), block, uint64(n*size%(16<<20)), false))
				}
				wantNil(b, conn.Close(b.Context()))
			})
		}
	}
}
