package client_test

import (
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// helper is a block device's side of a gateway, for the image n.
type helper struct {
	host *host
	req  deviceproto.Request
	last deviceproto.Reply // the last success
}

func (h *host) helper(id string, readOnly bool) *helper {
	return &helper{host: h, req: deviceproto.Request{ID: id, Image: directory + "/n", ReadOnly: readOnly}}
}

func (p *helper) ask(verb deviceproto.Verb) (reply deviceproto.Reply, _ session) {
	s := p.host.site
	s.t.Helper()
	p.req.Verb = verb
	text, err := json.Marshal(p.req)
	text, device := p.host.client.ServeHelper(s.ctx, text)
	must(s.t, err, json.Unmarshal(text, &reply))
	return reply, session{s, device}
}

func (p *helper) must(verb deviceproto.Verb) session {
	p.host.site.t.Helper()
	reply, c := p.ask(verb)
	if p.last = reply; reply.Code != "" {
		p.host.site.t.Fatalf("%s: %+v", verb, reply)
	}
	return c
}

func (p *helper) wantRefused(verb deviceproto.Verb, code fault.Code, text string) deviceproto.Reply {
	p.host.site.t.Helper()
	reply, _ := p.ask(verb)
	if reply.Code != code || !strings.Contains(reply.Message, text) {
		p.host.site.t.Fatalf("%s: %+v, want %s and %q", verb, reply, code, text)
	}
	return reply
}

func TestMappingKeepsTheRightUntilItIsUnmapped(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	reader, p := h.connect(), h.helper("p", false)
	old := p.must(deviceproto.Map)
	s.wantMode("h", "lease")
	s.wantError("a guest's write", <-reader.begin(0, 'x', true), "busy")
	reader.drop()

	device := p.must(deviceproto.Resume).put(0, 'a')
	s.wantError("a write of the earlier session", <-old.begin(0, 'x', true), "not_ready")
	old.drop()
	device.put(1, 'b').drop()
	s.wantMode("h", "write") // without a lease, which would block snapshots
	h.restart()
	p.must(deviceproto.Resume).put(2, 'c').want("abc")

	reader = h.connect()
	p.must(deviceproto.Unmap)
	s.play("b write n 3 d; b close n")
	reader.want("abcd").disconnect()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
	h.awaitLeft()
}

func TestMappingEndsWithItsRight(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p := h.helper("p", false)
	device := p.must(deviceproto.Map).put(0, 'a')
	s.handOver()
	s.wantError("a write", <-device.begin(0, 'x', true), "version_mismatch") // although no other client has written
	<-device.device.Ended()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "handed over")
	h.restart()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
	h.helper("next", false).must(deviceproto.Map).want("a")
}

func TestMappingEndsWithItsMachinesBoot(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Boot: "first", Writeback: true})
	must(t, <-h.helper("p", false).must(deviceproto.Map).begin(0, 'a', false))
	h.config.Boot = "second"
	h.restart()
	h.awaitLeft()
	s.want("n:a")
}

func TestMappingGivesWayIfItsHelperIsGone(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	h := withImage(t).host("h", gateway.Config{})
	gone, next := h.helper("gone", false), h.helper("next", false)
	device := gone.must(deviceproto.Map).put(0, 'a')
	next.wantRefused(deviceproto.Map, fault.Busy, "is mapped")
	device.drop()
	next.must(deviceproto.Map).put(1, 'b').want("ab")
	gone.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
}

func TestMappingIsRefusedBesideAnotherWriter(t *testing.T) {
	tier.Medium(t)
	sitetest.SetTimeouts(t, soonAway)
	t.Parallel()
	s := withImage(t)
	s.host("first", gateway.Config{}).connect().put(0, 'a') // it is idle, so a guest would wait
	second := s.host("second", gateway.Config{})
	if by := second.helper("p", false).wantRefused(deviceproto.Map, fault.Busy, "hand-over").Writer; by == nil || by.Name != "first" {
		t.Errorf("the writer is %+v", by)
	}
	second.awaitLeft()
}

// A map that its helper has given up must not take the right later.
func TestUnmapCancelsAMapThatWaits(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	s.sever("h")
	request, err := json.Marshal(deviceproto.Request{Verb: deviceproto.Map, ID: "p", Image: directory + "/n"})
	must(t, err)
	var answered atomic.Bool
	go func() {
		h.client.ServeHelper(t.Context(), request)
		answered.Store(true)
	}()
	s.await("the map ends", func() bool {
		h.helper("p", false).must(deviceproto.Unmap)
		return answered.Load()
	})
}

func TestMappingFollowsAForcedPromotionByReplay(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p, point := h.helper("p", false), s.point()
	p.must(deviceproto.Map).put(0, 'a')
	h.kill()
	s.promoteByForce(point)
	h.start()
	p.must(deviceproto.Resume).put(1, 'b').want("ab")
}

func TestMappingNeverContinuesOverALoss(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	var p *helper
	_, h := loseClosedWrite(t, func(h *host) {
		p = h.helper("p", false)
		p.must(deviceproto.Map).want("a.b")
		h.kill()
	})
	h.start()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
	next := h.helper("next", false)
	next.wantRefused(deviceproto.Map, fault.VersionMismatch, "client clear")
	p.ask(deviceproto.Unmap) // its device has returned no error
	h.restart()
	next.wantRefused(deviceproto.Map, fault.VersionMismatch, "client clear")
	p.req.Failed = &p.last.Identity
	p.ask(deviceproto.Unmap)
	next.must(deviceproto.Map).want("a")
}

func TestReadOnlyMappingEndsAtAChange(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	s.play("b write n 0 a")
	h := s.host("h", gateway.Config{})
	reading, away := h.helper("reading", true), h.helper("away", true)
	reading.must(deviceproto.Map).want("a")
	away.must(deviceproto.Map)
	s.play("b snapshot n s; b resize n 8")
	h.restart()
	device := reading.must(deviceproto.Resume).want("a")
	s.play("b write n 2 b")
	device.wantEIO()
	s.wantError("a read of unchanged data", device.device.ReadAt(s.ctx, make([]byte, 1), 0), "version_mismatch")
	away.wantRefused(deviceproto.Resume, deviceproto.Ended, "changed")
}

func TestReadOnlyMappingEndsIfItsContentIsLost(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	s.play("b write n 0 a; b close n")
	point := s.point()
	s.play("b write n 0 b; b close n")
	h := s.host("h", gateway.Config{})
	p := h.helper("p", true)
	p.must(deviceproto.Map).want("b")
	h.restart() // which forgets the reads
	device := p.must(deviceproto.Resume)
	s.promoteByForce(point)
	s.back("h")
	device.wantEIO()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "lacks changes")
}

func TestMappingEndsIfAResizeIsLost(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p := h.helper("p", false)
	p.must(deviceproto.Map)
	point := s.point()
	s.play("b resize n 8")
	p.must(deviceproto.Resume)
	h.kill()
	s.promoteByForce(point)
	h.start()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "smaller")
}

func TestReadOnlyMappingDoesNotKeepAGuestsRight(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	h.helper("reading", true).must(deviceproto.Map)
	h.connect().put(0, 'a').drop()
	s.wantMode("h", "write")
	s.clearImage()
	s.await("the right is given up", func() bool { return s.mode("h") != "write" })
	s.play("b write n 1 b; b close n")
	h.helper("writing", false).must(deviceproto.Map).want("ab")
}

func TestIdleMappingGivesUpItsLease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	p := h.helper("p", false)
	p.must(deviceproto.Map).drop()
	s.wantMode("h", "write")
	p.must(deviceproto.Resume).put(0, 'a')
	h.restart()
	s.wantMode("h", "lease")
	p.must(deviceproto.Resume).drop()
	s.wantMode("h", "write")
	p.must(deviceproto.Resume).put(1, 'b').want("ab")
}

func TestEvictedMappingLeavesTheNextGuestAlone(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p := h.helper("p", false)
	device := p.must(deviceproto.Map).put(0, 'a')
	ask(s, api.ClientEvict, api.ClientRequest{Client: "h"})
	device.wantEIO()
	h.connect().put(1, 'b')
	h.restart()
	h.connect().put(2, 'c').want("abc")
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
}
