package server

import (
	"context"
	"net"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	// addressInterval is the time between two checks of the address of --listen.
	addressInterval = 10 * time.Second
	// missesMax is in how many checks in a row this host may lack that address, as while its network restarts.
	missesMax = 3
)

// followAddress keeps the site listening at --listen until ctx ends, although the host's address changes. bound is where it
// listens now. It also listens at each new address of the name. While this host lacks the address, the server reports that.
func (p *process) followAddress(ctx context.Context, bound string) {
	if host, _, _ := net.SplitHostPort(bound); isWildcard(host) || !p.cfg.mayStartOffline(true) {
		<-ctx.Done()
		return
	}
	served := map[string]bool{bound: true}
	for misses := 0; wait.Sleep(ctx, addressInterval); {
		plan, err := p.resolvePublic(ctx)
		host, _, _ := net.SplitHostPort(plan.bound)
		switch {
		case err != nil: // without a name server, the old address may still be right
			continue
		case isWildcard(host):
			err = fault.New(fault.Usage, "--listen %s leads to loopback now: restart the site", p.cfg.public.given)
		case served[plan.bound]:
			err = hasAddress(ctx, host)
		default:
			var l net.Listener
			if l, err = listen(ctx, plan.bound); err == nil {
				defer p.nats.Serve(l)()
				served[plan.bound] = true
				p.log.Info("the site listens at a new address of its name", "address", plan.bound)
			}
		}

		if misses++; err == nil {
			misses = 0
			p.nats.SetNotListening("")
		} else if misses >= missesMax {
			p.nats.SetNotListening(err.Error() + "; if the host has another address now, correct its name, or set --listen and restart the site")
		}
	}
}

// hasAddress fails unless an IP address is one of this host's.
func hasAddress(ctx context.Context, host string) error {
	l, err := listen(ctx, net.JoinHostPort(host, "0"))
	if err != nil {
		return fault.New(fault.Usage, "this host no longer has the address %s", host)
	}
	return l.Close()
}
