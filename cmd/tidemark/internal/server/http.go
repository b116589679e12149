package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/dashboard"
)

func (p *process) httpConfig(site string) telemetry.Config {
	return telemetry.Config{
		Title:   site + " / " + p.cfg.node,
		Metrics: p.metrics,
		Log:     p.log.With("part", "http"),
		Token:   p.creds.httpToken,
		Names:   p.cfg.httpNames(),
		AnyName: p.creds.httpTLS != nil,
	}
}

func (p *process) withHTTPTLS(l net.Listener) net.Listener {
	if p.creds.httpTLS != nil {
		return tls.NewListener(l, p.creds.httpTLS.Config())
	}
	return l
}

// serveHTTP serves the metrics, the health checks and the dashboard until ctx ends. A process without the dashboard
// tells visitors where to find it.
func (p *process) serveHTTP(ctx context.Context) error {
	cfg := p.httpConfig(p.node.Site.Name)
	cfg.Live = []telemetry.Check{{Name: "nats", Test: p.natsHealth}}
	if p.dashboard != nil {
		cfg.Home = p.dashboard.Handler()
	} else {
		cfg.Elsewhere = p.dashboardLocation
	}
	cfg.Ready = append(cfg.Ready, telemetry.Check{Name: "connection", Test: p.checkConnected})
	if m := p.member(); m != nil {
		cfg.Ready = append(cfg.Ready, telemetry.Check{Name: "cluster", Test: m.Majority})
	}
	for _, s := range p.services {
		cfg.Ready = append(cfg.Ready, telemetry.Signalled(s.name, s.Ready()))
	}
	cfg.Ready = append(cfg.Ready, telemetry.Signalled("directories", p.primariesReady))
	return telemetry.Serve(ctx, p.withHTTPTLS(p.http), cfg)
}

// serveStartupProbes answers HTTP probes until the services run. A process that waits for other nodes is live but not
// ready.
func (p *process) serveStartupProbes(ctx context.Context) error {
	p.clusterWait.stopHTTP = func() {}
	tcp, ok := p.http.(*net.TCPListener)
	inCluster := p.cfg.natsCluster() != nil || p.cfg.replicas() != 1
	if !ok || !inCluster {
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

	waiting := func() error { return errors.New("waiting for other nodes: the log says for which") }
	cfg := p.httpConfig(p.cfg.site)
	cfg.Ready = []telemetry.Check{{Name: "cluster", Test: waiting}}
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

// createDashboard creates the dashboard if the process runs the notifier and serves HTTP.
func (p *process) createDashboard() error {
	if p.http == nil || !p.cfg.serves(serviceNotifier) {
		return nil
	}
	scheme := "http://"
	if p.creds.httpTLS != nil {
		scheme = "https://"
	}
	var err error
	p.dashboard, err = dashboard.New(dashboard.Deps{
		Bus: p.bus, Node: p.node, Log: p.log.With("part", "dashboard"), Version: Version().Version,
		URL: scheme + p.http.Addr().String() + "/", FindPlans: plan.InstalledFor,
	})
	return err
}

// recordAssessment passes the notifier's assessment to the dashboard's graphs, if there is a dashboard.
func (p *process) recordAssessment(survey overview.Survey) {
	if p.dashboard != nil {
		p.dashboard.Record(survey)
	}
}

// dashboardLocation returns a sentence that directs users to the site's dashboard.
func (p *process) dashboardLocation(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.DashboardLookup)
	defer cancel()
	place, err := api.Dashboard.Call(ctx, api.ToSite(p.bus.Conn()), api.Nothing{})
	if err != nil {
		return "The dashboard is served by the process that runs the notifier. None answers now."
	}
	return "The dashboard is served by the notifier, at node " + place.Node + ": " + place.URL
}
