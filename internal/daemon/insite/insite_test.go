package insite

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// rig is a gateway whose work is to tell each client where it runs.
type rig struct {
	t       *testing.T
	gateway *Gateway
	stays   chan Stay
	folder  sync.Mutex // held by the side that serves
	stop    func()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// background runs f until the result is called, or the test ends.
func background(t *testing.T, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := f(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)
	return func() { cancel(); running.Wait() }
}

func newRig(t *testing.T, delay time.Duration, changes ...func(*Gateway)) *rig {
	t.Chdir(t.TempDir()) // for short paths
	clients := must(net.ListenUnix("unix", &net.UnixAddr{Name: "nbd"}))
	socket := must(clients.File())
	t.Cleanup(func() { _, _ = clients.Close(), socket.Close() })
	r := &rig{t: t, stays: make(chan Stay, 16)}
	r.gateway = &Gateway{
		Offer: must(net.ListenUnix("unix", &net.UnixAddr{Name: Socket(".")})), Sockets: []*os.File{socket},
		Settings: Settings{"place": {"site"}}, Log: slog.New(slog.DiscardHandler), LogFile: os.Stderr,
		Serve: func(ctx context.Context, stay Stay) error { return r.serve(ctx, "own", stay) },
		Ready: func(string) error { return nil }, Status: func(string) {},
		StartDelay: delay, ReturnDelay: delay, SilenceTimeout: time.Hour, StopTimeout: time.Hour,
	}
	for _, change := range changes {
		change(r.gateway)
	}
	r.stop = background(t, r.gateway.Run)
	return r
}

func (r *rig) serve(ctx context.Context, place string, stay Stay) error {
	if !r.folder.TryLock() {
		panic("both sides serve at once")
	}
	defer r.folder.Unlock()
	context.AfterFunc(ctx, func() { _ = stay.Listeners[0].Close() })
	err := stay.Ready("ready")
	for r.stays <- stay; ; {
		conn, _ := stay.Listeners[0].Accept()
		if conn == nil {
			return err
		}
		_, _ = io.WriteString(conn, place)
		_ = conn.Close()
	}
}

// startSite returns when the site has settled. With a failure, it cannot run the gateway.
func (r *rig) startSite(failure error) (stop func()) {
	settled := make(chan struct{})
	defer func() { <-settled }()
	return background(r.t, Site{
		Socket: Socket("."), Log: r.gateway.Log, Settled: sync.OnceFunc(func() { close(settled) }),
		Serve: func(ctx context.Context, settings Settings, _ io.Writer, stay Stay) error {
			if failure != nil {
				return failure
			}
			return r.serve(ctx, settings["place"][0], stay)
		},
	}.Run)
}

// movesTo waits for the next stay.
func (r *rig) movesTo(place string) Stay {
	r.t.Helper()
	stay := <-r.stays
	r.runsAt(place)
	return stay
}

func (r *rig) runsAt(place string) {
	r.t.Helper()
	conn := must(net.DialUnix("unix", nil, &net.UnixAddr{Name: "nbd"}))
	defer conn.Close()
	if got := string(must(io.ReadAll(conn))); got != place {
		r.t.Fatalf("a client is served at %q, want %q", got, place)
	}
}

func (r *rig) staysApart(why string) {
	r.t.Helper()
	r.startSite(nil)
	r.runsAt("own")
	if got := r.gateway.apart.Load(); got == nil || !strings.Contains(*got, why) || len(r.stays) > 0 {
		r.t.Errorf("the gateway has moved again, or its reason is not %q", why)
	}
}

func TestGatewayServesWhileItsSiteIsAwayAndLeavesACrashLoop(t *testing.T) {
	r := newRig(t, 0)
	r.movesTo("own")
	for range shortStaysMax {
		stop := r.startSite(nil)
		r.movesTo("site")
		stop()
		r.movesTo("own")
	}
	r.staysApart("keeps ending")
}

func TestRestartOfTheSiteIsOneMove(t *testing.T) {
	r := newRig(t, time.Hour)
	stop := r.startSite(nil)
	r.movesTo("site")
	stop()
	r.startSite(nil)
	r.movesTo("site")
	if r.stop(); !r.folder.TryLock() {
		t.Error("the site serves for a gateway that has stopped")
	}
}

func TestSilentSiteIsReported(t *testing.T) {
	status := make(chan string, 1)
	newRig(t, time.Hour, func(g *Gateway) { g.SilenceTimeout, g.Status = 0, func(s string) { status <- s } })
	site := must(net.DialUnix("unix", nil, &net.UnixAddr{Name: Socket(".")}))
	defer site.Close()
	must(site.Write(must(json.Marshal(message{Program: must(thisProgram())}))))
	if got := <-status; !strings.Contains(got, "hangs") {
		t.Errorf("the status is %q", got)
	}
}

func TestGatewayStaysApart(t *testing.T) {
	t.Run("asked in the site", func(t *testing.T) {
		r := newRig(t, time.Hour)
		r.startSite(nil)
		if r.movesTo("site").Separate("a guest") || !r.movesTo("own").Separate("another") {
			t.Error("it does not say where it runs")
		}
		r.staysApart("a guest")
	})
	t.Run("asked outside", func(t *testing.T) {
		r := newRig(t, 0)
		r.movesTo("own").Separate("a guest")
		r.staysApart("a guest")
	})
	t.Run("known at its start", func(t *testing.T) {
		r := newRig(t, time.Hour, func(g *Gateway) { g.StayApart = "a guest" })
		if why := r.movesTo("own").Apart(); !strings.Contains(why, "a guest") {
			t.Errorf("it says that it is apart because %q", why)
		}
		r.staysApart("a guest")
	})
	t.Run("failed in the site", func(t *testing.T) {
		r := newRig(t, time.Hour)
		r.startSite(errors.New("read-only file system"))
		r.movesTo("own")
		r.staysApart("read-only")
	})
	t.Run("another version", func(t *testing.T) {
		r := newRig(t, 0)
		r.movesTo("own")
		site := must(net.DialUnix("unix", nil, &net.UnixAddr{Name: Socket(".")}))
		defer site.Close()
		must(io.WriteString(site, `{"program":"later"}`))
		if _, err := receiveFiles(site); err == nil {
			t.Error("it has passed its sockets")
		}
		r.staysApart("another version")
	})
}
