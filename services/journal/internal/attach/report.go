package attach

import (
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// reportedURLMax bounds a URL in a client's report, in bytes. A longer one is cut.
const reportedURLMax = 255

// takeReport stores a client's report with its connection.
func (srv *Server) takeReport(r api.SiteReport) error {
	cc := srv.connOf(r.Client)
	switch {
	case len(r.Refused) > api.RefusedSitesMax:
		return fault.New(fault.Usage, "a report names at most %d sites", api.RefusedSitesMax)
	case cc == nil || cc.incarnation != r.Incarnation:
		return fault.New(fault.NotReady, "client %v is not connected", r.Client)
	}
	for i, s := range r.Refused {
		r.Refused[i].URL = printable(s.URL[:min(len(s.URL), reportedURLMax)])
	}
	cc.refusedSites.Store(&r.Refused)
	return nil
}

// reportedSites returns the refused sites of the client's last report. cc may be nil.
func (cc *clientConn) reportedSites() []api.RefusedSite {
	if cc == nil || wait.Fired(cc.ended) || cc.refusedSites.Load() == nil {
		return nil
	}
	return *cc.refusedSites.Load()
}
