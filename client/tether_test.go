package client_test

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// dial connects this process to the image n, as a qemu would.
func (h *host) dial() *nbdclient.Conn { return h.dialAt(h.client.Exports()) }

func (h *host) dialAt(exports nbd.Exports) *nbdclient.Conn {
	conn, err := nbdclient.Dial(h.site.ctx, "unix", h.site.serve(exports, h.kill), directory+"/n")
	must(h.site.t, err)
	return conn
}

// serve starts an NBD server, and returns its socket. At the test's end, it calls kill before it stops the server.
func (s *site) serve(exports nbd.Exports, kill func()) string {
	if runtime.GOOS != "linux" {
		s.t.Skip("only Linux names the process at a socket")
	}
	socket := filepath.Join(sitetest.MemoryFolder(s.t), "nbd")
	listener, err := new(net.ListenConfig).Listen(s.ctx, "unix", socket)
	must(s.t, err)
	ctx, stop := context.WithCancel(s.ctx)
	limits := nbd.Limits{HandshakeTimeout: sitetest.WaitTimeout}
	server, ended := nbd.New(nbd.Config{Exports: exports, Log: s.Log, HangsUp: true, Limits: limits}), make(chan error)
	go func() { ended <- server.Serve(ctx, listener) }()
	s.t.Cleanup(func() {
		kill()
		stop()
		<-ended
	})
	return socket
}

func (h *host) answer(req deviceproto.Request) (reply deviceproto.Reply) {
	req.ID, req.Image = "web", directory+"/n"
	text, err := json.Marshal(req)
	must(h.site.t, err)
	text, _ = h.client.ServeHelper(h.site.ctx, text)
	must(h.site.t, json.Unmarshal(text, &reply))
	return reply
}

func (h *host) wantAnswer(verb deviceproto.Verb, want fault.Code) {
	h.site.t.Helper()
	if reply := h.answer(deviceproto.Request{Verb: verb, Process: os.Getpid()}); reply.Code != want {
		h.site.t.Fatalf("%s: %+v, want the code %q", verb, reply, want)
	}
}

func (h *host) writeAsGuest() { must(h.site.t, h.dial().WriteAt(h.site.ctx, []byte("b"), 0, true)) }

func (s *site) writeElsewhere() { s.host("other", gateway.Config{}).connect().put(1, 'x').disconnect() }

func TestGatewayVouchesOnlyForAnUnchangedImage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	evict := func(s *site, _ *host) { ask(s, api.ClientEvict, api.ClientRequest{Client: "h"}) }
	for name, c := range map[string]struct {
		idle  bool // the guest has not written
		event func(*site, *host)
		want  fault.Code
	}{
		"restarts":           {event: func(s *site, h *host) { s.restart(); h.restart() }},
		"idle, restart":      {idle: true, event: func(_ *site, h *host) { h.restart() }},
		"a clear":            {event: func(s *site, _ *host) { s.clearImage() }},
		"unused hand-over":   {event: func(s *site, _ *host) { s.handOver() }},
		"used hand-over":     {event: func(s *site, _ *host) { s.handOver(); s.writeElsewhere() }, want: deviceproto.Ended},
		"idle, other writer": {idle: true, event: func(s *site, _ *host) { s.writeElsewhere() }, want: deviceproto.Ended},
		"a namesake":         {event: func(s *site, _ *host) { s.replaceImage() }, want: fault.Busy},
		"an eviction that is cleared, and a reconnect": {want: deviceproto.Ended, event: func(s *site, h *host) {
			h.kill()
			evict(s, h)
			s.clearImage()
			h.start()
			h.dial()
		}},
		"looking at a loss": {want: deviceproto.Ended, event: func(s *site, h *host) {
			evict(s, h)
			h.wantAnswer(deviceproto.Vouch, deviceproto.Ended)
			h.connect().wantEIO().disconnect()
		}},
		"idle, own write":               {idle: true, event: func(_ *site, h *host) { h.writeAsGuest() }},
		"idle, other writer, own write": {idle: true, event: func(s *site, h *host) { s.writeElsewhere(); h.writeAsGuest() }, want: deviceproto.Ended},
		"idle, local writer, own write": {idle: true, event: func(_ *site, h *host) { h.connect().put(1, 'x'); h.writeAsGuest() }, want: deviceproto.Ended},
		"unused hand-over, own write":   {event: func(s *site, h *host) { s.handOver(); h.writeAsGuest() }},
		"a writer at this gateway": {event: func(s *site, h *host) {
			if err := <-h.connect().begin(0, 'x', true); fault.CodeOf(err) != fault.Busy {
				s.t.Fatalf("its write returns %v", err)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			h := s.host("h", gateway.Config{})
			guest := h.dial()
			h.wantAnswer(deviceproto.Tether, "")
			if !c.idle {
				must(t, guest.WriteAt(s.ctx, []byte("a"), 0, true))
			}
			h.restart()
			h.wantAnswer(deviceproto.Vouch, "")
			c.event(s, h)
			h.wantAnswer(deviceproto.Vouch, c.want)
			h.restart()
			h.wantAnswer(deviceproto.Vouch, c.want)
		})
	}
}

func TestTetherLastsFromASessionToItsCleanEnd(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	h.wantAnswer(deviceproto.Tether, deviceproto.Ended)
	guest := h.dial()
	must(t, guest.WriteAt(s.ctx, []byte("a"), 0, true))
	h.wantAnswer(deviceproto.Tether, "")
	h.wantAnswer(deviceproto.Tethered, "")
	must(t, guest.Close(s.ctx))
	h.awaitLeft()
	h.wantAnswer(deviceproto.Tethered, deviceproto.Ended)
	h.wantAnswer(deviceproto.Vouch, deviceproto.Ended)
}

func TestGuestThatMayBePausedGetsNoTether(t *testing.T) {
	t.Parallel()
	h := withImage(t).host("h", gateway.Config{})
	h.dial()
	req := deviceproto.Request{Verb: deviceproto.Tether, Process: os.Getpid(), Found: "a version"}
	if reply := h.answer(req); reply.Code != deviceproto.Ended || reply.Level != events.LevelNewest {
		t.Errorf("the reply is %+v", reply)
	}
}

// exportsFor makes the sessions of this process look like those of another.
type exportsFor struct {
	nbd.Exports
	process int
}

func (e exportsFor) Open(ctx context.Context, name string) (nbd.Device, error) {
	return e.Exports.Open(contextFor{ctx, e.process}, name)
}

type contextFor struct {
	context.Context //nolint:containedctx // it is a context
	process         int
}

func (c contextFor) Value(key any) any {
	if value := c.Context.Value(key); value != os.Getpid() {
		return value
	}
	return c.process
}

// The parent process stands for the source.
func TestGuestMigratesWithinOneGateway(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	source := func(verb deviceproto.Verb, want fault.Code) {
		t.Helper()
		if reply := h.answer(deviceproto.Request{Verb: verb, Process: os.Getppid()}); reply.Code != want {
			t.Fatalf("%s: %+v, want the code %q", verb, reply, want)
		}
	}
	must(t, h.dialAt(exportsFor{h.client.Exports(), os.Getppid()}).WriteAt(s.ctx, []byte("a"), 0, true))
	source(deviceproto.Tether, "")
	h.restart()
	h.wantAnswer(deviceproto.Arrive, "")
	if h.dial().WriteAt(s.ctx, []byte("b"), 0, true) == nil {
		t.Fatal("a process writes that came after the announcement")
	}
	h.wantAnswer(deviceproto.Arrive, "")
	h.restart()
	source(deviceproto.Vouch, "")
	h.writeAsGuest()
	source(deviceproto.Vouch, deviceproto.Ended)
	h.wantAnswer(deviceproto.Tether, "")
	h.restart()
	h.wantAnswer(deviceproto.Vouch, "")
}
