package main

import (
	"context"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/notifier/dashboard"
)

// assembleDashboard creates the dashboard if the process runs the notifier and serves HTTP.
func (p *process) assembleDashboard() error {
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
		URL: scheme + p.http.Addr().String() + "/",
	})
	return err
}

// dashboardLocation returns a sentence that directs users to the site's dashboard.
func (p *process) dashboardLocation(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.DashboardLookup)
	defer cancel()
	place, err := rpc.Call[api.DashboardPlace](ctx, p.bus.Conn(), api.Dashboard, api.Nothing{})
	if err != nil {
		return "The dashboard is served by the process that runs the notifier. None answers now."
	}
	return "The dashboard is served by the notifier, at node " + place.Node + ": " + place.URL
}
