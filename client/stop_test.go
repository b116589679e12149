package client_test

import (
	"testing"

	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/deviceproto"
)

// The front log stays for the mapping or the reservation.
func TestStoppingGatewayReportsOnlyUndeliveredWrites(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*host) session{
		"a device": func(h *host) session { return h.helper("p", false).must(deviceproto.Map) },
		"a guest":  (*host).connect,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			h := s.host("h", gateway.Config{Writeback: true})
			c := open(h)
			must(t, <-c.begin(0, 'a', false))
			c.drop()
			must(t, h.stop())

			s.sever("h")
			h.open()
			must(t, h.stop())
		})
	}
}

func TestStoppingGatewayReportsACachedChangeUntilItIsDelivered(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{Writeback: true})
	p := h.helper("p", false)
	device := p.must(deviceproto.Map).put(0, 'a').put(1, 'b')
	s.sever("h")
	zeroed := make(chan error, 1)
	device.device.Zero(s.ctx, nbd.ZeroRequest{Length: cellBytes}, func(err error) { zeroed <- err }) // it has no data
	must(t, <-zeroed)
	s.wantError("a stop", h.stop(), "timeout", directory)

	h.open()
	s.wantError("a stop before an owner has answered", h.stop(), "timeout", directory)

	s.restart() // which ends the connection of the first process at once
	h.start()
	p.must(deviceproto.Resume).want(".b")
	must(t, h.stop())
}
