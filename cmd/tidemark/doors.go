package main

import (
	"context"
	"slices"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// nodeReports holds what the site's processes report about their certificates, restored backups and NATS stores.
type doors struct {
	certificates []api.Certificate
	guests       []api.Guests
	damaged      []api.DamagedBlocks
}

// nodeReports queries all processes concurrently. An unresponsive process is reported separately.
func (s *client) doors(ctx context.Context) (d doors) {
	b, err := s.connect()
	if err != nil {
		return d
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Details)
	defer cancel()
	shown := make(chan [][]api.Certificate, 1)
	go func() {
		all, _ := rpc.CallEach[[]api.Certificate](ctx, b.Conn(), api.Certificates, api.Nothing{})
		shown <- all
	}()
	damaged := make(chan []api.DamagedBlocks, 1)
	go func() { damaged <- s.damagedBlocks(ctx, b.Conn()) }()
	d.guests, _ = rpc.CallEach[api.Guests](ctx, b.Conn(), api.GuestsCompare, api.Nothing{})
	d.certificates, d.damaged = slices.Concat(<-shown...), <-damaged
	return d
}

func (d doors) worries() []overview.Warning {
	return slices.Concat(certificateWorries(d.certificates), guestWorries(d.guests), damagedBlockWorries(d.damaged))
}
