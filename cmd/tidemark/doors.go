package main

import (
	"context"
	"slices"

	"tidemark/internal/api"
	"tidemark/internal/overview"
)

// doors is what the processes of a site say of who may come in, and is shown what.
type doors struct {
	certificates []api.Certificate
	guests       []api.Guests
}

// doors asks all processes at a time. Who does not answer is told of for that by itself.
func (s *client) doors(ctx context.Context) (d doors) {
	b, err := s.connect()
	if err != nil {
		return d
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.Details)
	defer cancel()
	shown := make(chan [][]api.Certificate, 1)
	go func() {
		all, _ := api.CallEach[[]api.Certificate](ctx, b.Conn(), api.Certificates, api.Nothing{})
		shown <- all
	}()
	d.guests, _ = api.CallEach[api.Guests](ctx, b.Conn(), api.GuestsCompare, api.Nothing{})
	d.certificates = slices.Concat(<-shown...)
	return d
}

func (d doors) worries() []overview.Worry {
	return append(certificateWorries(d.certificates), guestWorries(d.guests)...)
}
