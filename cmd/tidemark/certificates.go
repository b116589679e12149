package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// certificates returns the TLS certificates of the process's listeners.
func (p *process) certificates() []*certificate.Certificate {
	return slices.DeleteFunc([]*certificate.Certificate{p.creds.natsTLS, p.creds.httpTLS, p.nbdTLS},
		func(c *certificate.Certificate) bool { return c == nil })
}

// watchCertificates reloads the certificates when their files change, and answers requests about them, until ctx ends.
func (p *process) watchCertificates(ctx context.Context) error {
	log := p.log.With("part", "certificates")
	stop, err := rpc.Serve(ctx, p.bus.Conn(), log, rpc.OnEach(api.Certificates, func(context.Context, api.Nothing) ([]api.Certificate, error) {
		var all []api.Certificate
		for _, c := range p.certificates() {
			reason, refused := c.Life().Ails(time.Now())
			all = append(all, api.Certificate{
				Node: p.node.Name, Listener: c.Listener, Expires: events.InstantOf(c.Life().Until), Reason: reason, Refused: refused,
			})
		}
		return all, nil
	}))
	if err != nil {
		return fmt.Errorf("answer requests about certificates: %w", err)
	}
	defer stop()
	return certificate.Keep(ctx, log, p.certificates())
}

// refusedCertificates lists the listeners whose certificates clients would reject.
func (p *process) refusedCertificates() string {
	var listeners []string
	for _, c := range p.certificates() {
		if _, refused := c.Life().Ails(time.Now()); refused {
			listeners = append(listeners, c.Listener)
		}
	}
	return strings.Join(listeners, ",")
}

// certificateWarnings reports the certificates that need renewal.
func certificateWarnings(all []api.Certificate) []overview.Warning {
	var found []overview.Warning
	for _, c := range all {
		if c.Reason == "" {
			continue
		}
		rank := overview.Undelivered
		if c.Refused {
			rank = overview.Grave
		}
		found = append(found, overview.Warning{Rank: rank, Attention: overview.Attention{
			What: c.Node, Message: fmt.Sprintf("the certificate of its %s listener: %s", strings.ToUpper(c.Listener), c.Reason),
			Do: "replace its files: they are read again at once",
		}})
	}
	return found
}
