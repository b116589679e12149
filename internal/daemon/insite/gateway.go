package insite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"
)

const (
	// StartDelay is how long a new gateway waits for a running site, because a later move would disconnect its clients.
	StartDelay = 3 * dialInterval
	// ReturnDelay is the same for a site that restarts, which systemd does 2 s after a crash.
	ReturnDelay = 5 * time.Second
	// After shortStaysMax stays in a row that end within shortStay, the site is taken to be in a crash loop.
	shortStay, shortStaysMax = time.Minute, 3
	// SilenceTimeout is when a site without heartbeats is reported to hang.
	SilenceTimeout = 5 * heartbeatInterval
	helloTimeout   = 5 * time.Second
)

// Gateway is the side of a gateway's own process.
type Gateway struct {
	Offer    net.Listener // at [Socket]; Run closes it
	Sockets  []*os.File   // that listen for NBD clients
	Settings Settings
	Log      *slog.Logger
	LogFile  *os.File // where Log writes
	// Serve runs the gateway in this process until ctx ends.
	Serve func(context.Context, Stay) error
	// Ready is called with the ready line of each stay, and Status with a sentence that says where the gateway runs.
	Ready  func(line string) error
	Status func(string)
	// StayApart is why the gateway must not enter the site's process in this run, if that is known at its start.
	StayApart string

	StartDelay, ReturnDelay, SilenceTimeout time.Duration
	StopTimeout                             time.Duration // for the site to stop serving

	apart atomic.Pointer[string] // why it stays out of the site's process
}

// Run keeps the gateway serving its NBD clients until ctx ends. Whenever possible, it hands that work to the process of
// the site at the same host, where it is faster. Otherwise it serves in the gateway's own process. A period in the
// site's process is called a stay.
func (g *Gateway) Run(ctx context.Context) error {
	defer g.Offer.Close()
	program, err := thisProgram()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sites := make(chan *net.UnixConn)
	delay := g.StartDelay
	if g.StayApart != "" {
		g.separate(g.StayApart)
		delay = 0
	}
	go g.accept(ctx, program, sites)

	shortStays := 0 // in a row
	for {
		site, err := g.serveUntilSite(ctx, delay, sites)
		if site == nil {
			return err
		}
		began := time.Now()
		if err := g.serveAt(ctx, site); err != nil || ctx.Err() != nil {
			return err
		}

		// Give the site time to return before the gateway serves by itself. The delay also covers a killed site's lock on
		// the gateway's data folder, which may outlast the site's connection.
		delay = g.ReturnDelay
		if g.apart.Load() != nil {
			delay = 0
		}
		shortStays++
		if time.Since(began) >= shortStay {
			shortStays = 0
		} else if shortStays >= shortStaysMax {
			g.separate("the site's process keeps ending")
		}
	}
}

// accept accepts connections from the site's process, and sends them to the channel sites. A site's first message
// identifies its program file and working directory. If that identity differs from program, which is the gateway's own,
// the gateway stays in its own process until it is restarted.
func (g *Gateway) accept(ctx context.Context, program string, sites chan<- *net.UnixConn) {
	for {
		conn, err := g.Offer.Accept()
		site, ok := conn.(*net.UnixConn)
		if !ok {
			if !errors.Is(err, net.ErrClosed) {
				g.separate(fmt.Sprint("it cannot accept the site's connection: ", err))
			}
			return
		}
		var hello message
		err = errors.Join(
			site.SetReadDeadline(time.Now().Add(helloTimeout)),
			json.NewDecoder(site).Decode(&hello),
			site.SetReadDeadline(time.Time{}),
		)
		switch {
		case err != nil: // such as a second gateway, which tests whether the socket is in use
		case hello.Program != program:
			g.separate("the site runs another version or copy of the program, or in another working directory")
		default:
			select {
			case sites <- site:
				continue
			case <-ctx.Done():
			}
		}
		_ = site.Close() // unused
	}
}

// separate keeps the gateway out of the site's process until the gateway is restarted, and reports why, once. It
// implements [Stay].Separate for the gateway's own process, so it always returns true: the gateway is outside the
// site's process already.
func (g *Gateway) separate(why string) bool {
	if g.apart.CompareAndSwap(nil, &why) {
		_ = g.Offer.Close() // a site that has connected already is turned away by serveAt
		g.Log.Warn("the gateway stays out of the site's process until it is restarted, and is slower", "why", why)
		g.Status("in its own process until it is restarted, because " + why)
	}
	return true
}

// whyApart returns why the gateway serves in its own process rather than in the site's. It implements [Stay].Apart.
func (g *Gateway) whyApart() string {
	if why := g.apart.Load(); why != nil {
		return *why + "; it stays there until it is restarted"
	}
	return "its site has not connected"
}

// serveUntilSite waits for the site's process to connect and take over the gateway's work, and returns that connection.
// If no site connects within delay, the gateway serves its clients in this process until one does. The connection is
// nil if the gateway has stopped or failed.
func (g *Gateway) serveUntilSite(ctx context.Context, delay time.Duration, sites <-chan *net.UnixConn) (*net.UnixConn, error) {
	select {
	case site := <-sites:
		return site, nil
	case <-ctx.Done():
		return nil, nil //nolint:nilnil // it has stopped
	case <-time.After(delay):
	}
	if g.apart.Load() == nil {
		g.Log.Info("the gateway runs in its own process, until a site whose --host-gateway names its folder connects")
		g.Status("in its own process, until the site connects")
	}

	serving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error)
	go func() {
		ended <- withListeners(g.Sockets, func(listeners []net.Listener) error {
			return g.Serve(serving, Stay{Listeners: listeners, Ready: g.Ready, Separate: g.separate, Apart: g.whyApart})
		})
	}()
	for {
		select {
		case err := <-ended:
			return nil, err
		case site := <-sites:
			if g.apart.Load() != nil {
				_ = site.Close() // unused
				continue
			}
			stop()
			if err := <-ended; err != nil {
				return nil, errors.Join(err, site.Close())
			}
			return site, nil
		}
	}
}

// serveAt hands the gateway's log, sockets and settings to a site, and returns when the site has stopped serving.
func (g *Gateway) serveAt(ctx context.Context, site *net.UnixConn) error {
	defer site.Close()
	if g.apart.Load() != nil {
		return nil
	}
	files := append([]*os.File{g.LogFile}, g.Sockets...)
	if sendFiles(site, files) != nil || json.NewEncoder(site).Encode(message{Settings: g.Settings}) != nil {
		return nil // the site's process has ended
	}

	// When ctx ends, closing this half of the connection tells the site to stop.
	stopClosing := context.AfterFunc(ctx, func() { _ = site.CloseWrite() }) // the read reports a broken connection
	defer stopClosing()
	stopInterrupting := interruptReads(ctx, site, g.StopTimeout)
	defer stopInterrupting()
	// If the site's process hangs, the gateway only tells the operator. It cannot serve by itself then, because that
	// process still has the gateway's data folder open, and may wake up.
	silence := time.AfterFunc(g.SilenceTimeout, func() {
		g.Log.Error("the site's process hangs, and all clients with it: kill that process, and the gateway serves by itself")
		g.Status("in the site's process, which hangs: kill it")
	})
	defer silence.Stop()

	messages := json.NewDecoder(site)
	for {
		var m message
		err := messages.Decode(&m)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return fmt.Errorf("the site's process has not stopped the gateway within %s: if it is frozen, kill it", g.StopTimeout)
		case err != nil:
			g.Log.Info("the gateway has left the site's process")
			return nil
		case m.Apart != "":
			g.separate(m.Apart)
		case m.Ready == "": // a heartbeat
			if !silence.Reset(g.SilenceTimeout) {
				g.Log.Info("the site's process answers again")
				g.Status("in the site's process")
			}
		default:
			g.Log.Info("the gateway runs in the site's process", "pid", m.Process)
			g.Status("in the site's process")
			if err := g.Ready(m.Ready); err != nil {
				return err
			}
		}
	}
}
