package attach

import (
	"maps"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
)

// reportedURLMax bounds a URL in a client's report, in bytes. A longer one is cut.
const reportedURLMax = 255

// takeReport stores a client's report with its connection.
func (srv *Server) takeReport(r api.SiteReport) error {
	cc := srv.connOf(r.Client)
	switch {
	case len(r.Refused) > api.RefusedSitesMax:
		return fault.New(fault.Usage, "a report names at most %d sites", api.RefusedSitesMax)
	case len(r.Losses) > api.ReportedLossesMax:
		return fault.New(fault.Usage, "a report names at most %d losses", api.ReportedLossesMax)
	case cc == nil || cc.incarnation != r.Incarnation:
		return fault.New(fault.NotReady, "client %v is not connected", r.Client)
	}
	for i, s := range r.Refused {
		r.Refused[i].URL = printable(s.URL[:min(len(s.URL), reportedURLMax)])
	}
	r.Successor = printable(r.Successor[:min(len(r.Successor), reportedURLMax)])
	cc.report.Store(&r)
	return nil
}

// ReportedSuccessor returns a site that a connected client has found to be promoted over this one, or "".
func (srv *Server) ReportedSuccessor() (site string) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for _, cc := range srv.conns {
		site = max(site, cc.lastReport().Successor)
	}
	return site
}

// lastReport returns the client's last report, or an empty one. cc may be nil.
func (cc *clientConn) lastReport() api.SiteReport {
	if cc == nil || wait.Fired(cc.ended) || cc.report.Load() == nil {
		return api.SiteReport{}
	}
	return *cc.report.Load()
}

// unclearedImages returns the names of the images for which a gateway has reported a loss, and which no operator has
// cleared since. To clear an image is to accept its losses. A gateway may still report a loss that is cleared, because
// it learns of the clearing only when it opens the image again.
func (srv *Server) unclearedImages(losses []api.ReportedLoss) (names []string) {
	for _, l := range losses {
		if image, ok := srv.cfg.Store.Image(l.Image); ok && srv.table.Cleared(l.Image) <= l.At {
			names = append(names, image.Name())
		}
	}
	return names
}

// supersededImages returns the names of the images that the client c has lost and that have another writer by now; see
// [api.KnownClient].Superseded. An image is lost if the client was evicted from it, or has reported a loss that no
// operator has accepted. Shared images do not count, because their other writers are other guests.
func (srv *Server) supersededImages(c *clienttable.Client, losses []api.ReportedLoss) (names []string) {
	ids := slices.Collect(maps.Keys(c.EvictedFrom))
	for _, l := range losses {
		if srv.table.Cleared(l.Image) <= l.At {
			ids = append(ids, l.Image)
		}
	}
	for _, id := range ids {
		image, ok := srv.cfg.Store.Image(id)
		if ok && !image.Shared() && srv.rights.hasOtherWriter(image, c.ID) {
			names = append(names, image.Name())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// evictionIsAccepted reports whether an evicted client is connected, and an operator has since accepted the losses of
// all images that it was evicted from. The status then need not report the eviction. The client's state alone does not
// show this: it stays evicted until the client opens an image again, which it never does if its guests have moved.
func (srv *Server) evictionIsAccepted(c api.KnownClient) bool {
	hasUncleared := len(c.EvictedFrom) > 0 || len(c.Losses) > 0
	if c.State != api.ClientEvicted || c.SecondsAway > 0 || hasUncleared {
		return false
	}
	table := srv.table.All()
	record := table.Clients[c.ID]
	if record == nil {
		return false
	}
	for _, clearedAt := range table.Cleared {
		if clearedAt > record.EvictedAt {
			return true
		}
	}
	return false
}
