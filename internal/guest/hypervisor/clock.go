package hypervisor

import (
	"context"
	"errors"
	"time"

	"github.com/digitalocean/go-libvirt"
)

// SetClock gives the guest this machine's time, through the guest's agent.
//
// By default, libvirt waits for an agent's answer for ever, and a guest can pause before its agent answers. Enough such
// calls would occupy all of libvirt's workers, so that nothing could resume a guest. SetClock therefore shortens the
// domain's timeout for its agent during the call, and restores the default afterwards. It opens a separate connection,
// because libvirt serves only five calls of a connection at a time.
func (d *Domain) SetClock(ctx context.Context) error {
	own, err := d.conn.timeouts.Connect(ctx, d.conn.uri.String())
	if err != nil {
		return err
	}
	defer own.Close()
	limit := func(seconds int32) error {
		_, err := own.rpc.DomainAgentSetResponseTimeout(d.ref, seconds, 0)
		return err
	}
	return own.do(context.WithoutCancel(ctx), func() error { // the limit must get its default back
		if err := limit(agentSeconds); err != nil {
			return err
		}
		now := time.Now()
		err := own.rpc.DomainSetTime(d.ref, now.Unix(), uint32(now.Nanosecond()), 0)
		return errors.Join(err, limit(int32(libvirt.DomainAgentResponseTimeoutBlock)))
	})
}
