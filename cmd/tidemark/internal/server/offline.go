package server

// This file lets a site serve its own host without the name or the address of --listen, because the name server or the
// router may be one of its guests. See docs/internals/adr/0053-a-site-without-its-address.md.

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/url"
	"time"

	"tidemark/internal/admin/localsite"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/peers"
)

const (
	// startLookupTimeout is how long a start waits for the name of --listen. Later attempts wait as long as the resolver does.
	startLookupTimeout = time.Second
	// listenRetryInterval is the pause between attempts to listen at --listen.
	listenRetryInterval = time.Second
)

// mayStartOffline reports whether the process may start, and serve only its own host, while the address of --listen is
// not available. founded is set if the data folder already belongs to a site.
func (cfg *Config) mayStartOffline(founded bool) bool {
	if !founded {
		return false // at a new site, the cause is more likely a typing error
	}
	hasFixedPort := cfg.public.configured() && cfg.public.port != "0" // tokens need the port
	return hasFixedPort && cfg.natsCluster() == nil                   // a cluster serves nothing without a network
}

// planOffline decides where the embedded NATS server listens while the address of --listen is not available. cause is
// the reason why that address is not available.
func (cfg *Config) planOffline(cause error) natsAddresses {
	localHost, _, _ := net.SplitHostPort(cfg.natsListen) // checked with the flags
	if isWildcard(localHost) {
		// --nats-listen covers all addresses of this host, so it does not matter what --listen resolves to.
		return cfg.planAddresses(nil)
	}
	plan := natsAddresses{bound: "127.0.0.1:0", offline: cause} // the server is not healthy without a listener of its own
	if isLoopback(localHost) {
		plan.relayed = cfg.natsListen
	}
	return plan
}

// startAddresses returns where the embedded NATS server listens at its start. If the name of --listen cannot be
// resolved or this host lacks the address, an existing site may start nevertheless, and then listens only for its own
// host.
func (p *process) startAddresses(ctx context.Context) (natsAddresses, error) {
	if !p.cfg.mayStartOffline(p.evidence.Founded()) {
		return p.natsAddresses(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, startLookupTimeout)
	defer cancel()
	plan, err := p.natsAddresses(ctx)
	if fault.CodeOf(err) == fault.Usage { // the name or the address is missing; a taken or forbidden port has another code
		return p.cfg.planOffline(err), nil
	}
	return plan, err
}

// openShortcuts opens a shortcut for each address that the site puts into its tokens. A shortcut is a loopback listener
// that a gateway on this host uses instead of the address, so that it reaches the site without the network. A node of a
// cluster opens no shortcut, because its gateway must be free to choose another node.
func (p *process) openShortcuts(ctx context.Context) {
	if p.member() != nil {
		return
	}
	for _, address := range peers.Addresses(p.ownEndpoint().URL) {
		u, _ := url.Parse(address) // checked with the flags
		hostPort := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
		stop, err := localsite.OpenShortcut(ctx, hostPort, p.nats.Serve)
		if err == nil {
			p.listeners = append(p.listeners, stop)
		} else {
			p.log.Warn("a gateway at this host needs the network to reach the site", "error", err)
		}
	}
}

// keepListening looks after the address of --listen in the background, until stop is called. If the start has found that address
// missing, it first tries until it can listen there, and the server reports why it cannot.
func (p *process) keepListening(ctx context.Context, plan natsAddresses) (stop func()) {
	if plan.offline != nil {
		p.log.Warn("the site serves only this host, and keeps trying its address", "error", plan.offline)
		p.nats.SetNotListening(plan.offline.Error())
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) // peers may connect while the services stop
	done := make(chan struct{})
	go func() {
		defer close(done)
		if plan.offline == nil {
			p.followAddress(ctx, plan.bound)
			return
		}
		for wait.Sleep(ctx, listenRetryInterval) {
			l, err := p.listenPublic(ctx)
			if err != nil {
				p.nats.SetNotListening(err.Error())
				continue
			}
			stopServing := p.nats.Serve(l)
			p.nats.SetNotListening("")
			p.log.Info("the site listens for other hosts", "address", l.Addr().String())
			p.followAddress(ctx, l.Addr().String())
			stopServing()
		}
	}()
	return func() { cancel(); <-done }
}

// listenPublic makes one attempt to listen at the address of --listen. The relay, which is the listener at
// --nats-listen for this host's clients, is closed if the new listener replaces it. If the attempt then fails, the
// relay is opened again.
func (p *process) listenPublic(ctx context.Context) (net.Listener, error) {
	plan, err := p.resolvePublic(ctx)
	if err != nil {
		return nil, err
	}
	// A listener on all addresses needs the relay's port, and takes its clients from then on.
	replacesRelay := plan.relayed == "" && p.stopRelay != nil
	if replacesRelay {
		p.closeRelay()
	}
	l, err := listen(ctx, plan.bound)
	if err != nil && replacesRelay {
		_, reopenErr := p.openRelay(ctx)
		err = errors.Join(err, reopenErr)
	}
	return l, p.cfg.public.explain(plan.bound, err)
}
