package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/stream/natsd"
)

const (
	// A wait is spoken of when its reason changes, and each waitToldEvery.
	waitToldEvery = 15 * time.Second
	waitLookEvery = 250 * time.Millisecond
	// clusterTryTime is how long a first try may take: a question during an election is lost. Each further one
	// has a second more.
	clusterTryTime = 3 * time.Second
	// doubtTime is how long it is not believed that the site lacks something: a replica may be behind.
	doubtTime = 10 * time.Second
)

// member returns nil unless the process embeds a server of a cluster.
func (p *process) member() *natsd.Member {
	if p.nats == nil {
		return nil
	}
	return p.nats.Member()
}

// waiting is what a process of a cluster waits for while it starts, which may be for as long as other machines are off.
type waiting struct {
	led      chan struct{} // closed when the embedded server follows a leader
	stopHTTP func()
}

// watchCluster says, beside the steps of the start, whom the embedded server waits for. It ends the process if
// waiting is of no use, or the node is removed.
func (p *process) watchCluster(ctx context.Context) {
	m := p.member()
	p.waiting.led = make(chan struct{})
	go func() {
		for tell := p.waitTeller("waiting for other nodes: a site's first start needs all of them, a later one a majority"); ; {
			awaited, err := m.Awaited(ctx)
			if err != nil {
				p.end(err)
				return
			}
			if len(awaited) == 0 {
				break
			}
			tell(strings.Join(awaited, "; "))
			wait.Sleep(ctx, waitLookEvery) // Awaited looks whether ctx has ended
		}
		close(p.waiting.led)
		select {
		case <-m.Removed():
			p.log.Warn("this node was removed from its site for good, and stops")
			p.end(nil)
		case <-ctx.Done():
		}
	}()
}

// waitTeller returns what logs the reasons of one wait, without repeating itself.
func (p *process) waitTeller(message string) func(reason string) {
	var last string
	var at time.Time
	return func(reason string) {
		if reason != last || time.Since(at) >= waitToldEvery {
			last, at = reason, time.Now()
			p.log.Info(message, "for", reason) //nolint:sloglint // each caller gives a literal
		}
	}
}

// awaitCluster waits until the embedded server has a leader.
func (p *process) awaitCluster(ctx context.Context) error {
	if p.member() == nil {
		return nil
	}
	select {
	case <-p.waiting.led:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// acrossElections repeats a step of the start until replicated streams answer it, or it is refused.
func (p *process) acrossElections(ctx context.Context, step func(context.Context) error) error {
	tell := p.waitTeller("waiting for the site's streams")
	for limit, began := clusterTryTime, time.Now(); ; limit += time.Second {
		try, cancel := context.WithTimeout(ctx, limit)
		err := step(try)
		cancel()
		code := fault.CodeOf(err)
		passes := code == fault.Timeout || code == fault.NoQuorum || code == fault.Internal || code == fault.NotReady && time.Since(began) < doubtTime
		if !passes {
			return err
		}
		if ctx.Err() == nil {
			tell(err.Error())
		}
		if !wait.Sleep(ctx, waitLookEvery) {
			return ctx.Err()
		}
		if code != fault.Timeout {
			limit -= time.Second // time was not what it lacked
		}
	}
}

// serveWaiting answers probes until the services do: a process that waits for others is healthy, and not ready.
func (p *process) serveWaiting(ctx context.Context) error {
	p.waiting.stopHTTP = func() {}
	tcp, ok := p.http.(*net.TCPListener)
	if !ok || p.cfg.natsCluster() == nil && p.cfg.replicas() == 1 {
		return nil
	}
	file, err := tcp.File() // a second descriptor, whose closing leaves the address open
	if err != nil {
		return fmt.Errorf("serve HTTP: %w", err)
	}
	l, err := net.FileListener(file)
	if err := errors.Join(err, file.Close()); err != nil {
		return fmt.Errorf("serve HTTP: %w", err)
	}
	cfg := p.httpConfig(p.cfg.site)
	cfg.Ready = []telemetry.Check{{Name: "cluster", Test: func() error { return errors.New("waiting for other nodes: the log says for which") }}}
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := telemetry.Serve(ctx, p.guardedHTTP(l), cfg); err != nil {
			cfg.Log.Warn("probes are not answered during the start", "error", err)
		}
	}()
	p.waiting.stopHTTP = func() {
		cancel()
		<-ended
	}
	p.undo = append(p.undo, p.waiting.stopHTTP)
	return nil
}
