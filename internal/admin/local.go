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

// dial connects to the site, in a cluster through a node that has a quorum if it reaches one. A command without a key
// takes the operator's from the data folder of a site that serves on this host with --listen, if it addresses that
// site's loopback listener and may read the folder.
func (cfg Config) dial() (*bus.Bus, error) {
	to := bus.Config{
		Name: "tidemark command", URL: cfg.URL, Creds: cfg.Creds, CA: cfg.CA, Options: cfg.Options, Log: slog.New(slog.DiscardHandler),
	}
	operator, operatorErr := cfg.localOperator()
	if operatorErr == nil {
		to.Options = slices.Concat(cfg.Options, operator)
		to.CA = ""
	}
	if cfg.Signer != nil {
		if _, err := cfg.Signer.Hello(); err != nil { // it would otherwise look like a silent NATS server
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

	// A refusal of a command without any key gets advice on the operator's.
	err = diagnose(to, err)
	hadKey := cfg.Creds != "" || operatorErr == nil
	switch {
	case hadKey || fault.CodeOf(err) != fault.Denied:
		return nil, err
	case errors.Is(operatorErr, localsite.ErrNone):
		return nil, fault.New(fault.Denied, "%w; at the site's own host, give --creds DATA/operator.nk", err)
	}
	return nil, fault.New(fault.Denied,
		"NATS at %s requires a key, and the operator's cannot be used (%w): run the command as a user that may read the data folder, or %s",
		redact.URL(cfg.URL), operatorErr, InviteAdvice)
}

// localOperator returns the options with the operator's key, if the command has no key and may use that one.
func (cfg Config) localOperator() ([]nats.Option, error) {
	if cfg.Creds != "" || cfg.Context != "" {
		return nil, localsite.ErrNone
	}
	return localsite.Find(context.Background(), cfg.URL)
}

// GatewaySite returns how a client of package gateway reaches the same site, with the same key.
func (c *Client) GatewaySite() gateway.Site {
	if operator, err := c.cfg.localOperator(); err == nil {
		return gateway.Site{URL: c.cfg.URL, Options: operator}
	}
	if c.cfg.Signer != nil {
		return gateway.Site{URL: c.cfg.URL, CA: c.cfg.CA, Options: []nats.Option{c.cfg.Signer.Option}}
	}
	return gateway.Site{URL: c.cfg.URL, Creds: c.cfg.Creds, CA: c.cfg.CA}
}
