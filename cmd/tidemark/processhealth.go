package main

import "errors"

// natsHealth reports NATS problems that a restart of this process would fix. An unresponsive external server is not
// one, because the connection recovers by itself.
func (p *process) natsHealth() error {
	if p.bus.Conn().IsClosed() {
		return errors.New("the connection has ended for good: were the credentials refused?")
	}
	if p.nats != nil {
		return p.nats.Healthy()
	}
	return nil
}

// connected fails if NATS is unreachable, in which case nothing can be served.
func (p *process) connected() error {
	if !p.bus.Conn().IsConnected() {
		return errors.New("NATS does not answer")
	}
	return nil
}
