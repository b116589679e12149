package gateway

import (
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// reportRefusals keeps an owner informed of the other sites that the client cannot use, until the connection to it
// ends. The owner shows them in its status: such a site is otherwise noticed only at a fail-over.
func (l *link) reportRefusals(ctx context.Context, at route, ended <-chan struct{}) {
	var reported []api.RefusedSite // a new connection begins without any
	for !isClosed(ended) {
		changed, now := l.refusalsChanged.Watch(), l.refusedSites(at)
		if !slices.Equal(now, reported) {
			switch err := l.report(ctx, at, now); {
			case fault.CodeOf(err) == fault.Usage: // release 0.2.0 takes no reports
				return
			case err != nil && wait.Sleep(ctx, diagnoseInterval):
				continue
			}
			reported = now
		}
		select {
		case <-changed:
		case <-ended:
		}
	}
}

// refusedSites returns the sites, other than the route's, at which the last attempt to connect has failed.
func (env *clientEnv) refusedSites(at route) (all []api.RefusedSite) {
	for i, s := range env.sites {
		if state, why := s.status(); i != at.site && why != nil && len(all) < api.RefusedSitesMax {
			all = append(all, api.RefusedSite{URL: redact.URL(s.URL), Certificate: state == CertificateRefused, Unreachable: state == Unreachable})
		}
	}
	return all
}

func (env *clientEnv) report(ctx context.Context, at route, refused []api.RefusedSite) error {
	nc, err := env.sites[at.site].connection()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	req := api.AttachRequest{Report: &api.SiteReport{Client: env.hello.Client, Incarnation: env.hello.Incarnation, Refused: refused}}
	_, err = rpc.CallTaken[api.AttachReply](ctx, nc, api.HostSubject(at.id, api.ClientAttach), req)
	return err
}
