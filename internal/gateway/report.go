package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// keepReporting tells the directory's owner which other sites the client cannot connect to, and which images have lost
// acknowledged writes. It sends a new report at each change. It returns when the channel ended is closed, which happens
// when the connection to that owner ends. The owner shows the reports in its status. Otherwise an unusable site would
// be noticed only at a fail-over, and a loss only by a guest. owner is the owner's level.
func (l *link) keepReporting(ctx context.Context, at route, owner events.Level, ended <-chan struct{}) {
	var reported api.SiteReport // the last report sent; an empty report need not be sent on a new connection
	admitsQemu := owner >= events.LevelQemuReports && l.admitsQemu != nil && l.admitsQemu()
	for !wait.Fired(ended) {
		sitesChanged := l.refusalsChanged.Watch()
		losses, lossesChanged := l.watchLosses()
		current := api.SiteReport{
			Client: l.hello.Client, Incarnation: l.hello.Incarnation, Refused: l.refusedSites(at), Losses: losses,
			OneSite: len(l.sites) == 1, AdmitsQemu: admitsQemu,
		}
		l.mu.Lock()
		successor := l.knownSuccessor()
		l.unlock()
		if owner >= events.LevelOutdated {
			current.Successor = successor
		}
		upToDate := slices.Equal(current.Refused, reported.Refused) &&
			slices.Equal(current.Losses, reported.Losses) &&
			current.OneSite == reported.OneSite &&
			current.Successor == reported.Successor &&
			current.AdmitsQemu == reported.AdmitsQemu
		if !upToDate {
			if err := l.report(ctx, at, current); err != nil && wait.Sleep(ctx, diagnoseInterval) {
				continue
			}
			reported = current
		}
		var recheck <-chan time.Time
		if successor != "" {
			recheck = time.After(successorInterval)
		}
		select {
		case <-recheck:
			l.recheckSuccessor(ctx)
		case <-sitesChanged:
		case <-lossesChanged:
		case <-ended:
		}
	}
}

// watchLosses returns the images of the link's directory that have lost acknowledged writes, and a channel that is
// closed when that list may have changed. Both are nil unless the client is a gateway.
func (l *link) watchLosses() (all []api.ReportedLoss, changed <-chan struct{}) {
	if l.losses == nil {
		return nil, nil
	}
	l.mu.Lock()
	history := l.state.History
	l.unlock()
	losses, changed := l.losses.Watch(history)
	for _, image := range slices.Sorted(maps.Keys(losses)) {
		all = append(all, api.ReportedLoss{Image: image, At: losses[image]})
	}
	return all[:min(len(all), api.ReportedLossesMax)], changed
}

// refusedSites returns the sites at which the last attempt to connect has failed, for any reason: a refused key or
// certificate, or an unreachable site. It omits the site of the route at.
func (env *clientEnv) refusedSites(at route) (all []api.RefusedSite) {
	for i, s := range env.sites {
		state, why := s.status()
		if i != at.site && why != nil && len(all) < api.RefusedSitesMax {
			all = append(all, api.RefusedSite{
				URL: redact.URL(s.URL), Certificate: state == CertificateRefused, Unreachable: state == Unreachable,
			})
		}
	}
	return all
}

func (l *link) report(ctx context.Context, at route, r api.SiteReport) error {
	c, err := l.paths[at.site].channel()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return api.ClientAttach.Do(ctx, api.ToHost(c.nc, at.id), api.AttachRequest{Report: &r})
}
