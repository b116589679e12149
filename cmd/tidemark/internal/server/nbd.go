package server

import (
	"context"
	"slices"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
)

// startingExports blocks NBD clients until the process has started its services, which in a cluster needs a quorum.
type startingExports struct {
	started <-chan struct{}
	exports func() nbd.Exports // valid once started is closed
}

func (e startingExports) await(ctx context.Context) error {
	wait.Receive(ctx, e.started)
	if !wait.Fired(e.started) { // started takes precedence, because ctx may have expired during an earlier wait
		return fault.New(fault.NotReady, "this node is still starting: its log says what it waits for")
	}
	return nil
}

// List implements [nbd.Exports].
func (e startingExports) List(ctx context.Context) ([]string, error) {
	if err := e.await(ctx); err != nil {
		return nil, err
	}
	return e.exports().List(ctx)
}

// Open implements [nbd.Exports].
func (e startingExports) Open(ctx context.Context, name string) (nbd.Device, error) {
	if err := e.await(ctx); err != nil {
		return nil, err
	}
	return e.exports().Open(ctx, name)
}

// serveNBD starts serving NBD on the open listeners, before the rest of the process has started. Otherwise a client
// whose connection the kernel has accepted would wait for the handshake indefinitely. Requests for exports wait until
// the startup is complete. For each listener, serveNBD also adds an actor (a long-running part of the process), which
// takes over the running server after the startup and stops it at shutdown.
func (p *process) serveNBD(ctx context.Context) error {
	if len(p.nbd) == 0 {
		return nil
	}
	started := make(chan struct{})
	start := sync.OnceFunc(func() { close(started) })
	exports := func() nbd.Exports {
		return waitingExports{exportsMux: p.exports, primaries: p.primariesReady, replicas: p.replicasReady}
	}
	server := nbd.New(nbd.Config{
		Exports: startingExports{started: started, exports: exports},
		Log:     p.log.With("part", "nbd"), Registerer: p.metrics, TLS: p.nbdTLS.Config(), Memory: p.cfg.memory,
		Admit: p.cfg.admission.nbdGuard(p.cfg.nbdTLS, p.log), Confine: p.cfg.admission.nbdScope(p.cfg.nbdTLS),
		Spool: nbd.Spool{Folder: p.cfg.data},
		Limits: nbd.Limits{
			HandshakeTimeout: p.cfg.Timeouts.NBDHandshake, DrainTimeout: p.cfg.Timeouts.NBDDrain, Connections: p.cfg.nbdConnections,
		},
	})

	for _, l := range p.nbd {
		serving, stop := context.WithCancel(context.WithoutCancel(ctx))
		ended := make(chan error, 1)
		go func() { ended <- server.Serve(serving, l) }()
		awaitEnd := sync.OnceValue(func() error { return <-ended })
		p.undo = append(p.undo, func() {
			stop()
			_ = awaitEnd() // the startup error is reported instead
		})

		takeOver := func(ctx context.Context) error {
			start()
			defer context.AfterFunc(ctx, stop)()
			return awaitEnd()
		}
		p.nbdActors = append(p.nbdActors, actor{name: "NBD on " + l.Addr().String(), run: takeOver, stopTimeout: p.cfg.Timeouts.NBDStop})
	}
	return nil
}

// exportsMux serves the images of several services. It tries the journal service before the replayer.
type exportsMux []nbd.Exports

// waitingExports delays a "not found" until the process has acquired its directories. Otherwise a client that
// reconnects right after a restart would find that its disk does not exist.
type waitingExports struct {
	exportsMux
	primaries, replicas <-chan struct{} // closed when the wait for those directories has ended
}

// Open implements [nbd.Exports]. If the export is not found, Open tries again after the starting node has opened its
// primaries, and once more after it has opened its replicas. A client that reconnects right after a restart therefore
// finds its disk.
func (e waitingExports) Open(ctx context.Context, name string) (nbd.Device, error) {
	for _, ready := range []<-chan struct{}{e.primaries, e.replicas} {
		if device, err := e.exportsMux.Open(ctx, name); fault.CodeOf(err) != fault.NotFound {
			return device, err
		}
		wait.Receive(ctx, ready)
	}
	return e.exportsMux.Open(ctx, name)
}

// List implements [nbd.Exports].
func (m exportsMux) List(ctx context.Context) ([]string, error) {
	var all []string
	for _, e := range m {
		names, err := e.List(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, names...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// Open implements [nbd.Exports]. It opens the export at the first service that has it.
func (m exportsMux) Open(ctx context.Context, name string) (nbd.Device, error) {
	err := error(fault.New(fault.NotFound, "there is no export %q", name))
	for _, e := range m {
		var device nbd.Device
		if device, err = e.Open(ctx, name); fault.CodeOf(err) != fault.NotFound {
			return device, err
		}
	}
	return nil, err
}
