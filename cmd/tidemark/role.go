package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// checkPermissions rejects credentials that lack the permissions of this process's services. NATS would deny their
// operations one by one, and requests would time out without an error. The check uses its own connection, whose denials
// are not logged.
func (p *process) checkPermissions(ctx context.Context, cfg bus.Config) error {
	cfg.Log = slog.New(slog.DiscardHandler)
	b, err := ConnectRetry(ctx, cfg, p.cfg.ConnectTimeout)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := context.WithTimeout(ctx, p.cfg.ConnectTimeout)
	defer cancel()
	for _, service := range p.cfg.services {
		may, err := maySubscribe(ctx, b.Conn(), p.exclusiveSubject(service))
		if err != nil {
			return err
		}
		if may {
			continue
		}
		role := grants.Node
		if len(p.cfg.services) == 1 {
			role = service
		}
		return fault.New(fault.Denied,
			"the user of %s may not run the %s service: give --creds the key of the user %s (%s%s in the data folder of the process that embeds NATS, if one does)",
			cmp.Or(p.cfg.Creds, "--nats-url"), service, role, role, keyExtension)
	}
	return nil
}

// exclusiveSubject returns a subject that only the given service may subscribe to.
func (p *process) exclusiveSubject(service string) string {
	switch service {
	case servicePolicy:
		return api.SiteInfo
	case serviceNotifier:
		return api.WebhookDead
	}
	return events.ControlSubject(p.cfg.node, service)
}

// maySubscribe reports whether the server permits a subscription. The server sends a denial before it answers the
// flush.
func maySubscribe(ctx context.Context, nc *nats.Conn, subject string) (bool, error) {
	sub, err := nc.SubscribeSync(subject)
	if err != nil {
		return false, fmt.Errorf("listen at %s: %w", subject, err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection does
	if err := nc.FlushWithContext(ctx); err != nil {
		return false, fmt.Errorf("listen at %s: %w", subject, err)
	}
	refused := nc.LastError()
	return !errors.Is(refused, nats.ErrPermissionViolation) || !strings.Contains(refused.Error(), strconv.Quote(subject)), nil
}
