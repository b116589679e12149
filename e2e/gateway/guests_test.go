//go:build medium || long

package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"tidemark/e2e/harness"
	"tidemark/internal/nbd/nbdclient"
)

// watchedImage is an image of registers, with the history of its guests since it was last verified.
type watchedImage struct {
	name    string
	gate    sync.RWMutex // held for reading by each access, so that its holder has none under way
	resting atomic.Bool  // a fault holds the gate
	history *harness.History
	// mayFail says that guests may get errors, and failed that one did.
	mayFail, failed atomic.Bool
}

// newWatchedImage makes one whose values no other has.
func newWatchedImage(s *harness.Site, name string, number int) *watchedImage {
	w := &watchedImage{name: harness.GuestDirectory + "/" + name, history: &harness.History{Began: time.Now(), Next: uint64(number) << 40}}
	s.CreateImage(w.name, "2MiB", "--object-size", "1MiB")
	return w
}

// verifyHistory checks the history, ended by the owner's content, and begins the next history with that content. The
// gate is held.
func (w *watchedImage) verifyHistory(t *testing.T, owner *harness.Site) {
	t.Helper()
	h := w.history
	harness.ReadAll(t, owner, w.name, h)
	if !w.failed.Swap(false) { // else writes were refused, or what was read is lost, and the guests were told
		if result, info := porcupine.CheckOperationsVerbose(harness.Registers(), h.Done, harness.CheckTimeout); result != porcupine.Ok {
			at := t.ArtifactDir() + "/history.html"
			t.Fatalf("%s, %d accesses: %s (drawn in %s: %v)", w.name, len(h.Done), result, at, porcupine.VisualizePath(harness.Registers(), info, at))
		}
	}
	w.history = &harness.History{Began: time.Now(), Next: h.Next}
	for _, read := range h.Done[len(h.Done)-harness.RegisterCount:] {
		was := harness.Access{Register: read.Input.(harness.Access).Register, Write: true, Value: read.Output.(harness.Answer).Value}
		w.history.Add(nobodysAccess, was, harness.Answer{Known: true}, 0)
	}
}

// nobodysAccess is the client of the writes that say with what a history begins.
const nobodysAccess = 0

// host is a gateway with its guests.
type host struct {
	*harness.Gateway
	name   string
	links  []*harness.Link // to all nodes; none if it goes straight there
	guests []*tenant
	struck atomic.Bool // its sessions may end
}

// tenant is a guest: one NBD session at a time, which accesses an image at random.
type tenant struct {
	host   *host
	image  *watchedImage
	number int
	random *rand.Rand
	reads  atomic.Int64 // only the owner answers those
	conn   atomic.Pointer[nbdclient.Conn]
}

// run works until ctx ends, with a new session after each error.
func (g *tenant) run(ctx context.Context) {
	for pace := time.Tick(harness.GuestPace); ctx.Err() == nil; <-pace {
		conn, err := nbdclient.Dial(ctx, "unix", g.host.Socket, g.image.name)
		if err != nil { // its gateway is away
			continue
		}
		for g.conn.Store(conn); err == nil; <-pace {
			err = g.access(ctx, conn)
		}
		_ = conn.Close(ctx) // in order, if it stands: that ends the errors after a loss
	}
}

// check fails the test for an error that the guest may not see now.
func (g *tenant) check(err error) {
	switch answered := errors.As(err, new(nbdclient.Errno)); {
	case err == nil || errors.Is(err, context.Canceled):
	case answered && g.image.mayFail.Load():
		g.image.failed.Store(true)
	case answered || errors.Is(err, harness.ErrMixed) || errors.Is(err, context.DeadlineExceeded) || !g.host.struck.Load():
		g.host.T.Errorf("%s: %v", g, err)
	}
}

func (g *tenant) String() string {
	return fmt.Sprintf("a guest of %s at %s", g.image.name, g.host.name)
}

// access is a random one.
func (g *tenant) access(ctx context.Context, conn *nbdclient.Conn) (err error) {
	g.image.gate.RLock()
	defer g.image.gate.RUnlock()
	defer func() { g.check(err) }()
	ctx, cancel := context.WithTimeout(ctx, harness.WaitTimeout)
	defer cancel()
	h := g.image.history
	if g.random.IntN(4) > 0 {
		return h.Anything(ctx, g.random, g.number, conn)
	}
	err = h.Read(ctx, g.number, conn, g.random.IntN(harness.RegisterCount))
	if err == nil {
		g.reads.Add(1)
	}
	return err
}

// awaitServed waits until the owner has answered each guest of some hosts what it asked from now on.
func awaitServed(t *testing.T, hosts ...*host) {
	t.Helper()
	targets := map[*tenant]int64{}
	for _, h := range hosts {
		for _, g := range h.guests {
			if !g.image.resting.Load() {
				targets[g] = g.reads.Load() + 2 // the first may be under way
			}
		}
	}
	for g, target := range targets {
		harness.AwaitEvery(t, harness.FastPoll, harness.WaitTimeout, g.String()+" is served", func() error {
			if t.Failed() {
				t.FailNow()
			}
			return harness.Unless(g.reads.Load() >= target, "it waits")
		})
	}
}

// flush has the owner hold all that was answered to the host's guests.
func (h *host) flush(ctx context.Context) {
	h.T.Helper()
	for _, g := range h.guests {
		conn := h.Dial(g.image.name)
		if err := errors.Join(conn.Flush(ctx), conn.Close(ctx)); err != nil {
			h.T.Fatalf("%s: flush: %v", g, err)
		}
	}
}

// dropGuests ends their sessions, whatever is under way.
func (h *host) dropGuests() {
	h.struck.Store(true)
	for _, g := range h.guests {
		harness.HangUp(g.conn.Load())
	}
}
