package client_test

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
)

// dismiss evicts or clears the host h.
func (s *site) dismiss(request api.Declaration) {
	ask(s, api.Retyped[any, any](request), api.ClientRequest{Client: "h"})
}

// awaitServed returns when the host's recovery has ended.
func (h *host) awaitServed() {
	h.site.t.Helper()
	name, err := events.ParseDirectory(directory)
	must(h.site.t, err)
	d, err := h.client.Directory(h.site.ctx, name)
	must(h.site.t, err)
	defer d.Close()
	_, err = d.Lookup(h.site.ctx, "n", "")
	must(h.site.t, err)
}

// withRefusedWrite returns a host whose guest has written a, and whose cached x is refused when the host is back.
func withRefusedWrite(t *testing.T) (*site, *host, session) {
	t.Helper()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	guest := h.connect().put(0, 'a')
	s.sever("h")
	must(t, <-guest.begin(1, 'x', false))
	s.dismiss(api.ClientEvict)
	return s, h, guest
}

func TestClearedGatewayDeliversNoRefusedWriteAgain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		before func(*site, *host) // the clear
		killed bool
	}{
		"it runs":         {before: func(*site, *host) {}},
		"it is cut off":   {before: func(s *site, _ *host) { s.sever("h") }},
		"it is killed":    {before: func(_ *site, h *host) { h.kill() }, killed: true},
		"both are killed": {before: func(s *site, h *host) { h.kill(); s.kill() }, killed: true},
		"it was cleared twice": {before: func(s *site, h *host) {
			s.dismiss(api.ClientClear)
			h.awaitServed()
			s.dismiss(api.ClientEvict)
			h.awaitServed() // it reconnects, and cannot be cleared while it recovers
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, h, guest := withRefusedWrite(t)
			s.back("h")
			guest.wantEIO()
			h.awaitServed()
			c.before(s, h)
			s.dismiss(api.ClientClear)
			if s.back("h"); c.killed {
				h.start()
			}
			h.awaitServed()
			h.connect().wantEIO()
			s.want("n.conflict:.x n:a")
		})
	}
}

func TestClearEndsAnEvictionThatTheGatewayKnows(t *testing.T) {
	t.Parallel()
	s, h, guest := withRefusedWrite(t)
	s.back("h")
	h.awaitServed()
	s.dismiss(api.ClientClear)
	h.awaitServed()
	if known := s.known("h"); known.State != api.ClientConnected || known.Refused != 0 {
		t.Errorf("after its clear, the gateway is %+v", known)
	}
	guest.wantEIO().disconnect()
	s.clearImage()
	h.connect().put(2, 'b').want("a.b")
}

func TestClearedGatewayDeliversOnlyWhatTheJournalLacks(t *testing.T) {
	t.Parallel()
	s, h, guest := withRefusedWrite(t)
	s.dismiss(api.ClientClear)
	s.restart()
	s.back("h")
	h.awaitServed()
	guest.wantEIO()
	s.want("n.conflict:.x n:a")
	if known := s.known("h"); known.State != api.ClientEvicted {
		t.Errorf("a gateway that had not heard of its eviction is %+v", known)
	}
}

// A gateway that dies after the owner has refused its write, and before it has heard so, has recorded no loss.
func TestClearedGatewayStillHearsOfARefusal(t *testing.T) {
	t.Parallel()
	s, h, _ := withRefusedWrite(t)
	h.kill()
	unaware := sitetest.Folder(t)
	must(t, os.CopyFS(unaware, os.DirFS(h.config.Data)))
	h.start()
	h.awaitServed()
	h.kill()
	s.dismiss(api.ClientClear)

	h.config.Data, h.config.Timeout = unaware, brief // its reservation expires, which is no loss
	h.start()
	h.awaitLeftOrLoss()
	h.config.Timeout = 0
	h.restart()
	h.connect().wantEIO()
	s.want("n.conflict:.x n:a")
}

// withInterruptedDelivery returns a host that has delivered the refused writes x and y, and whose z is lost on its way.
func withInterruptedDelivery(t *testing.T) (*site, *host) {
	t.Helper()
	s, h, guest := withRefusedWrite(t)
	for range clienttable.OutcomesMax { // so the last write waits for the first outcomes
		must(t, <-guest.begin(2, 'y', false))
	}
	must(t, <-guest.begin(3, 'z', false))
	s.back("h")
	s.users["h"].link.loseFrom(bytes.Repeat([]byte{'z'}, cellBytes/2))
	s.await("the last write is lost on its way", func() bool { return s.users["h"].link.lostBytes() > 0 })
	return s, h
}

func TestInterruptedDeliveryKeepsItsConflictImage(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(*site){
		"by a clear":             func(s *site) { s.dismiss(api.ClientClear) },
		"by a broken connection": func(*site) {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, h := withInterruptedDelivery(t)
			interrupt(s)
			s.sever("h")
			s.back("h")
			h.awaitServed()
			s.want("n.conflict:.xyz n:a")
		})
	}
}

func TestInterruptedDeliverySparesAnotherImageOfThatName(t *testing.T) {
	t.Parallel()
	s, _ := withInterruptedDelivery(t)
	images := ask(s, api.ImageList, api.Nothing{})
	conflict := images[slices.IndexFunc(images, func(i api.Image) bool { return i.Image != "n" })].Image
	ask(s, api.ImageRename, api.ImageNameRequest{Image: conflict, NewName: "kept"})
	ask(s, api.ImageRename, api.ImageNameRequest{Image: "n", NewName: conflict})
	s.sever("h")
	s.back("h")
	s.await("the last write is delivered", func() bool { return strings.Contains(s.state(), "z") })
	if got := s.content(conflict); got != ":a" {
		t.Errorf("the image that has taken the name has %q", got)
	}
}
