package plan

import (
	"context"
	"net"
)

// Dialer is a [Probe] that has its own way to its guest's ports, as in a drill's isolated network.
type Dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

func dial(ctx context.Context, probe Probe, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	dialer, own := probe.(Dialer)
	if !own {
		dialer = new(net.Dialer)
	}
	return dialer.DialContext(ctx, "tcp", address)
}

// WithoutAgent reports whether the plan says `agent = false`.
func (c Check) WithoutAgent() bool { return c.agentSet && !c.Agent }

// Waived reports whether the plan says that the guest needs no check.
func (c Check) Waived() bool { return c.Empty() && c.WithoutAgent() && !c.portSkipped }
