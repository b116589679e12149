package admin

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/internal/admin/localsite"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/gateway"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

// dial connects to the site. In a cluster, it prefers a node that has a quorum. A command that was given no key uses
// the operator's key from the site's data folder, under three conditions: the site runs on this host with --listen, the
// command addresses that site's loopback listener, and the user may read the folder.
func (cfg Config) dial() (*bus.Bus, error) {
	to := bus.Config{
		Name: "tidemark command", URL: cfg.URL, Creds: cfg.Creds, CA: cfg.CA, Pin: cfg.Pin, Options: cfg.Options,
		Log: slog.New(slog.DiscardHandler),
	}
	operator, operatorErr := cfg.localOperator()
	if operatorErr == nil {
		to.Options = slices.Concat(cfg.Options, operator)
		to.CA = ""
	}
	if cfg.Signer != nil {
		if _, err := cfg.Signer.Hello(); err != nil { // a failed ssh login would otherwise look like a silent NATS server
			return nil, err
		}
		to.Options = append(slices.Clip(to.Options), cfg.Signer.Option)
	}
	to.Options = append(slices.Clip(to.Options), detour.Allow(api.ProbeQuorum))

	b, err := bus.Connect(to)
	if err == nil {
		detour.Settle(context.Background(), b.Conn())
		go detour.Keep(context.Background(), b.Conn())
		return b, nil
	}

	// If the server refuses a command that had no key at all, the error says how to use the operator's key.
	err = diagnose(to, err)
	hadKey := cfg.Creds != "" || operatorErr == nil
	switch {
	case hadKey || fault.CodeOf(err) != fault.Denied || errors.As(err, new(*bus.RefusalError)) || errors.Is(err, bus.ErrOtherSite):
		return nil, err
	case errors.Is(operatorErr, localsite.ErrNone):
		return nil, fault.New(fault.Denied, "%w; at the site's own host, give --creds DATA/operator.nk", err)
	}
	return nil, fault.New(fault.Denied,
		"NATS at %s requires a key, and the operator's cannot be used (%w): run the command as a user that may read the data folder, or %s",
		redact.URL(cfg.URL), operatorErr, InviteAdvice)
}

// localOperator returns the NATS options that connect with the operator's key of a site on this host. It returns
// [localsite.ErrNone] if the command has its own key or context, or if no local site announces a key for the URL.
func (cfg Config) localOperator() ([]nats.Option, error) {
	if cfg.Creds != "" || cfg.Context != "" {
		return nil, localsite.ErrNone
	}
	return localsite.Find(context.Background(), cfg.URL)
}

// GatewaySite returns how a client of package gateway reaches the same site, with the same key.
func (c *Client) GatewaySite() gateway.Site {
	if operator, err := c.cfg.localOperator(); err == nil {
		return gateway.Site{URL: c.cfg.URL, Pin: c.cfg.Pin, Options: operator}
	}
	if c.cfg.Signer != nil {
		return gateway.Site{URL: c.cfg.URL, Pin: c.cfg.Pin, CA: c.cfg.CA, Options: []nats.Option{c.cfg.Signer.Option}}
	}
	return gateway.Site{URL: c.cfg.URL, Pin: c.cfg.Pin, Creds: c.cfg.Creds, CA: c.cfg.CA}
}
