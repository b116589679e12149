package main

import (
	"context"
	"slices"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// nodeReports holds what the site's processes report about their certificates, restored backups and NATS stores.
type nodeReports struct {
	certificates []api.Certificate
	access       []api.Guests
	damaged      []api.DamagedBlocks
}

// nodeReports queries all processes concurrently. An unresponsive process is reported separately.
func (s *Client) nodeReports(ctx context.Context) (r nodeReports) {
	b, err := s.Connect()
	if err != nil {
		return r
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Details)
	defer cancel()
	certificates := make(chan [][]api.Certificate, 1)
	go func() {
		all, _ := rpc.CallEach[[]api.Certificate](ctx, b.Conn(), api.Certificates, api.Nothing{})
		certificates <- all
	}()
	damaged := make(chan []api.DamagedBlocks, 1)
	go func() { damaged <- s.damagedBlocks(ctx, b.Conn()) }()
	r.access, _ = rpc.CallEach[api.Guests](ctx, b.Conn(), api.GuestsCompare, api.Nothing{})
	r.certificates, r.damaged = slices.Concat(<-certificates...), <-damaged
	return r
}

func (r nodeReports) warnings() []overview.Warning {
	return slices.Concat(certificateWarnings(r.certificates), restoreWarnings(r.access), damagedBlockWarnings(r.damaged))
}
