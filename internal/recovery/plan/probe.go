package plan

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/guest/hypervisor"
)

// ProbeOf returns the probe of a libvirt domain.
func ProbeOf(d *hypervisor.Domain) Probe { return domainProbe{d} }

type domainProbe struct{ domain *hypervisor.Domain }

func (p domainProbe) Running(ctx context.Context) error {
	state, err := p.domain.State(ctx)
	switch {
	case errors.Is(err, hypervisor.ErrNotFound), state == hypervisor.Stopped:
		return ErrStopped
	case state == hypervisor.Crashed:
		return fmt.Errorf("%w with a panic", ErrStopped)
	case state == hypervisor.Paused:
		return errors.New("it is paused")
	default:
		return err
	}
}

func (p domainProbe) Ping(ctx context.Context) error {
	failure := p.domain.PingAgent(ctx)
	if failure == nil {
		return nil
	}
	text, err := p.domain.XML(ctx, hypervisor.Live)
	if err == nil && !strings.Contains(text, "name='org.qemu.guest_agent.0'") {
		return ErrNoAgent
	}
	return failure
}

func (p domainProbe) Addresses(ctx context.Context) ([]string, error) {
	addresses, err := p.domain.Addresses(ctx)
	return lists.Map(addresses, netip.Addr.String), err
}
