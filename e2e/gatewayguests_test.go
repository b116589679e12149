package e2e_test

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

	"tidemark/internal/nbd/nbdclient"
)

const (
	guestDirectory = "vms/prod"
	guestPace      = 25 * time.Millisecond
)

// watchedImage is an image of registers, with the history of its guests since it was last verified.
type watchedImage struct {
	name    string
	gate    sync.RWMutex // held for reading by each access, so that its holder has none under way
	resting atomic.Bool  // a fault holds the gate
	history *history
	// mayFail says that guests may get errors, and failed that one did.
	mayFail, failed atomic.Bool
}

// newWatchedImage makes one whose values no other has.
func newWatchedImage(s *site, name string, number int) *watchedImage {
	w := &watchedImage{name: guestDirectory + "/" + name, history: &history{began: time.Now(), next: uint64(number) << 40}}
	s.createImage(w.name, "2MiB", "--object-size", "1MiB")
	return w
}

// verifyHistory checks the history, ended by the owner's content, and begins the next history with that content. The
// gate is held.
func (w *watchedImage) verifyHistory(t *testing.T, owner *site) {
	t.Helper()
	h := w.history
	readAll(t, owner, w.name, h)
	if !w.failed.Swap(false) { // else writes were refused, or what was read is lost, and the guests were told
		if result, info := porcupine.CheckOperationsVerbose(registers(), h.done, checkTimeout); result != porcupine.Ok {
			at := t.ArtifactDir() + "/history.html"
			t.Fatalf("%s, %d accesses: %s (drawn in %s: %v)", w.name, len(h.done), result, at, porcupine.VisualizePath(registers(), info, at))
		}
	}
	w.history = &history{began: time.Now(), next: h.next}
	for _, read := range h.done[len(h.done)-registerCount:] {
		was := access{register: read.Input.(access).register, write: true, value: read.Output.(answer).value}
		w.history.add(nobodysAccess, was, answer{known: true}, 0)
	}
}

// nobodysAccess is the client of the writes that say with what a history begins.
const nobodysAccess = 0

// host is a gateway with its guests.
type host struct {
	*gateway
	name   string
	links  []*link // to all nodes; none if it goes straight there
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
	for pace := time.Tick(guestPace); ctx.Err() == nil; <-pace {
		conn, err := nbdclient.Dial(ctx, "unix", g.host.socket, g.image.name)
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
	case answered || errors.Is(err, errMixed) || errors.Is(err, context.DeadlineExceeded) || !g.host.struck.Load():
		g.host.t.Errorf("%s: %v", g, err)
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
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	h := g.image.history
	if g.random.IntN(4) > 0 {
		return h.anything(ctx, g.random, g.number, conn)
	}
	err = h.read(ctx, g.number, conn, g.random.IntN(registerCount))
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
		awaitEvery(t, fastPoll, waitTimeout, g.String()+" is served", func() error {
			if t.Failed() {
				t.FailNow()
			}
			return unless(g.reads.Load() >= target, "it waits")
		})
	}
}

// flush has the owner hold all that was answered to the host's guests.
func (h *host) flush(ctx context.Context) {
	h.t.Helper()
	for _, g := range h.guests {
		conn := h.dial(g.image.name)
		if err := errors.Join(conn.Flush(ctx), conn.Close(ctx)); err != nil {
			h.t.Fatalf("%s: flush: %v", g, err)
		}
	}
}

// dropGuests ends their sessions, whatever is under way.
func (h *host) dropGuests() {
	h.struck.Store(true)
	for _, g := range h.guests {
		hangUp(g.conn.Load())
	}
}
