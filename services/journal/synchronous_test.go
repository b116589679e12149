package journal

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// holdBeforeReady stops the directory's next opening after it has begun to serve requests and before it is ready, until
// the test ends. The opening reports its condition in between, and needs the lock for that.
func holdBeforeReady(t *testing.T, d *directory) {
	d.health.mu.Lock()
	t.Cleanup(d.health.mu.Unlock)
}

// awaitHeld returns the opening that holdBeforeReady has stopped, once it answers requests. earlier is the opening
// before it, or nil.
func awaitHeld(t *testing.T, at *sitetest.Site, d *directory, earlier *openDirectory) (od *openDirectory) {
	t.Helper()
	sitetest.Eventually(t, "the opening answers requests", func() bool {
		if od = d.health.open.Load(); od == nil || od == earlier {
			return false
		}
		_, err := call(t, at, d, api.JournalInfo, api.Nothing{})
		return err == nil
	})
	if state, _ := d.stateAndError(); state != Flushing {
		t.Fatalf("the directory is %s, want %s", state, Flushing)
	}
	return od
}

// onFailure is a log handler that calls do between a failed opening and the next one.
type onFailure struct {
	slog.Handler
	do func()
}

func (h onFailure) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "directory failed") {
		h.do()
	}
	return h.Handler.Handle(ctx, r)
}

func (h onFailure) WithAttrs(attrs []slog.Attr) slog.Handler {
	return onFailure{h.Handler.WithAttrs(attrs), h.do}
}

// An operation needs another site's confirmation even if it finishes before the first opening is ready.
func TestSynchronousOperationBeforeReadyNeedsConfirmation(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	// An operation waits a second longer than SiteAway, so this one gives up at once.
	s, _ := with(t, at, func(d *Deps) { d.Timeouts.SiteAway = -time.Second })
	d := acquire(t, s)
	configure(t, at, d, events.JournalSettings{Synchronous: events.AwayWait})
	release(t, s, d, false)
	r := asMaster()
	d = s.directories.Start(r.Assignment, func() *directory {
		next := newDirectory(s, r)
		holdBeforeReady(t, next)
		return next
	})
	awaitHeld(t, at, d, nil)

	_, err := call(t, at, d, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	if fault.CodeOf(err) != fault.Timeout || !strings.Contains(err.Error(), "no other site has confirmed it") {
		t.Errorf("an operation that no other site has confirmed is answered with %v", err)
	}
}

// An operation that finishes before a reopened directory is ready gets the confirmation that the new opening receives.
func TestSynchronousOperationBeforeReadyAgainIsConfirmed(t *testing.T) {
	t.Parallel()
	at, disk := sitetest.Start(t, "east"), &breakable{}
	var d *directory
	at.Log = slog.New(onFailure{at.Log.Handler(), sync.OnceFunc(func() { holdBeforeReady(t, d) })})
	s, _ := startOn(t, at, disk)
	d = acquire(t, s)
	create(t, d, "disk0", 1<<20)
	for _, f := range []events.Fact{&events.MirrorEnabled{Pool: "vms"}, &events.PeerAdded{Pool: "vms", Peer: "west-uuid", Site: "west"}} {
		wantNil(t, second(at.Bus.Publish(t.Context(), events.StreamPools, f)))
	}
	sitetest.Eventually(t, "the peer is known", func() bool { return s.followers.Peers.Has("vms", "west-uuid") })
	first := d.opened
	wantNil(t, s.followers.Register(t.Context(), at.Bus, follower(d, "west.n", "west-uuid", first.Applier.Marks().Logged)))
	configure(t, at, d, events.JournalSettings{Synchronous: events.AwayWait})
	sitetest.Eventually(t, "flushes wait", first.syncMirror.Enabled)
	dev := open(t, s, "vms/prod/disk0")
	wantNil(t, first.Applier.Drain(t.Context()))
	disk.fail(vfstest.OpWrite, 1)
	later(t, dev, pattern(1, 4096), 0, false) // the opening fails on it
	od := awaitHeld(t, at, d, first)

	answered := make(chan error, 1)
	go func() {
		answered <- second(call(t, at, d, api.ImageCreate, api.ImageCreateRequest{Image: "disk1", Size: 1 << 20}))
	}()
	sitetest.Eventually(t, "the image exists", func() bool {
		_, ok := od.Store.Lookup("disk1")
		return ok
	})
	wantNil(t, od.operations.WithLock(t.Context(), func(context.Context) error { return nil })) // all its entries are logged
	must(t, at, d, api.SyncConfirm, api.Confirmation{Follower: "west.n", Site: "west-uuid", Safe: od.Applier.Marks().Logged})
	if err := <-answered; err != nil {
		t.Errorf("an operation that another site has confirmed is answered with %v", err)
	}
}
