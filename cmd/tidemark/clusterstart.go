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
	waitLogInterval  = 15 * time.Second
	waitPollInterval = 250 * time.Millisecond
	// firstAttemptTimeout bounds the first attempt at a step, because a request sent during an election is lost. Each
	// timeout adds a second for the next attempt.
	firstAttemptTimeout = 3 * time.Second
	// notReadyGrace is how long a step that finds something missing is retried: a stream's replica may be lagging.
	notReadyGrace = 10 * time.Second
)

// member returns nil unless the process embeds a server of a cluster.
func (p *process) member() *natsd.Member {
	if p.nats == nil {
		return nil
	}
	return p.nats.Member()
}

// clusterWait is the state of a starting cluster node, which waits for as long as other nodes are down.
type clusterWait struct {
	hasLeader chan struct{} // closed when the embedded server follows a leader
	stopHTTP  func()
}

// watchCluster logs in the background which nodes the embedded server is waiting for. It stops the process if waiting
// cannot succeed or the node is removed.
func (p *process) watchCluster(ctx context.Context) {
	m := p.member()
	p.clusterWait.hasLeader = make(chan struct{})
	go func() {
		for onProgress := p.waitLogger("waiting for other nodes: a site's first start needs all of them, a later one a majority"); ; {
			awaited, err := m.Awaited(ctx)
			if err != nil {
				p.cancel(err)
				return
			}
			if len(awaited) == 0 {
				break
			}
			onProgress(strings.Join(awaited, "; "))
			wait.Sleep(ctx, waitPollInterval) // Awaited checks ctx
		}
		close(p.clusterWait.hasLeader)
		select {
		case <-m.Removed():
			p.log.Warn("this node was removed from its site for good, and stops")
			p.cancel(nil)
		case <-ctx.Done():
		}
	}()
}

// waitLogger returns a function that logs the reason for a wait, with repetitions rate-limited.
func (p *process) waitLogger(message string) func(reason string) {
	var last string
	var at time.Time
	return func(reason string) {
		if reason != last || time.Since(at) >= waitLogInterval {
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
	case <-p.clusterWait.hasLeader:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// retryAcrossElections repeats a startup step until the replicated streams answer or the step fails permanently.
func (p *process) retryAcrossElections(ctx context.Context, step func(context.Context) error) error {
	onProgress := p.waitLogger("waiting for the site's streams")
	for limit, began := firstAttemptTimeout, time.Now(); ; limit += time.Second {
		try, cancel := context.WithTimeout(ctx, limit)
		err := step(try)
		cancel()
		code := fault.CodeOf(err)
		transient := code == fault.Timeout || code == fault.NoQuorum || code == fault.Internal || code == fault.NotReady && time.Since(began) < notReadyGrace
		if !transient {
			return err
		}
		if ctx.Err() == nil {
			onProgress(err.Error())
		}
		if !wait.Sleep(ctx, waitPollInterval) {
			return ctx.Err()
		}
		if code != fault.Timeout {
			limit -= time.Second // only a timeout extends the limit
		}
	}
}

// serveStartupProbes answers HTTP probes until the services run. A process that waits for other nodes is live but not
// ready.
func (p *process) serveStartupProbes(ctx context.Context) error {
	p.clusterWait.stopHTTP = func() {}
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
		if err := telemetry.Serve(ctx, p.withHTTPTLS(l), cfg); err != nil {
			cfg.Log.Warn("probes are not answered during the start", "error", err)
		}
	}()
	p.clusterWait.stopHTTP = func() {
		cancel()
		<-ended
	}
	p.undo = append(p.undo, p.clusterWait.stopHTTP)
	return nil
}
