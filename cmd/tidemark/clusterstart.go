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
	// A wait is logged when its reason changes, and every waitLogInterval.
	waitToldEvery = 15 * time.Second
	waitLookEvery = 250 * time.Millisecond
	// firstAttemptTimeout bounds the first attempt at a step, because a request sent during an election is lost. Each
	// timeout adds a second for the next attempt.
	clusterTryTime = 3 * time.Second
	// notReadyGrace is how long a step that finds something missing is retried: a stream's replica may be lagging.
	doubtTime = 10 * time.Second
)

// member returns nil unless the process embeds a server of a cluster.
func (p *process) member() *natsd.Member {
	if p.nats == nil {
		return nil
	}
	return p.nats.Member()
}

// clusterWait is the state of a starting cluster node, which waits for as long as other nodes are down.
type waiting struct {
	led      chan struct{} // closed when the embedded server follows a leader
	stopHTTP func()
}

// watchCluster logs in the background which nodes the embedded server is waiting for. It stops the process if waiting
// cannot succeed or the node is removed.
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
			wait.Sleep(ctx, waitLookEvery) // Awaited checks ctx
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

// waitLogger returns a function that logs the reason for a wait, with repetitions rate-limited.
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

// retryAcrossElections repeats a startup step until the replicated streams answer or the step fails permanently.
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
			limit -= time.Second // only a timeout extends the limit
		}
	}
}

// serveStartupProbes answers HTTP probes until the services run. A process that waits for other nodes is live but not
// ready.
func (p *process) serveWaiting(ctx context.Context) error {
	p.waiting.stopHTTP = func() {}
	tcp, ok := p.http.(*net.TCPListener)
	if !ok || p.cfg.natsCluster() == nil && p.cfg.replicas() == 1 {
		return nil
	}
	file, err := tcp.File() // a duplicate descriptor, so that closing it leaves the listener open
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
