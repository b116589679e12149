package mirror

import (
	"context"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// Remote is a source at a peer site. All directories that are followed there share one link.
type Remote struct {
	*follow.Source
	Peer       events.PeerAdded
	candidate           // its state when it was chosen
	registered bool     // it accepted the registration during the query (see resume)
	hasRivals  bool     // the pool has other peers
	removed    []string // see [api.Directory].RemovedHistories
}

// candidate holds the properties of a site that determine whether it is chosen as the source.
type candidate struct {
	primary bool
	// replaced is set, instead of primary, for a primary that another site has replaced.
	replaced bool
	// owner is set if the site has claimed the copy's last tag.
	owner bool
	// inContact is set if the site is in contact with a primary and replicates from it. That is not so for sites that
	// follow only each other, or whose primary was demoted.
	inContact   bool
	primarySite string // the name of that primary's site
	applied     events.Mark
	history     string // its directory's history ID, if a copy is to be filled from it; empty if unknown
	answer      follow.Answer
}

// authority returns the weight of the site's history in [lineage.Decide].
func (c candidate) authority() lineage.Authority {
	switch {
	case c.primary:
		return lineage.IsPrimary
	case c.inContact:
		return lineage.FollowsPrimary
	}
	return lineage.Isolated
}

// beats reports whether the site c is a better source than the site other. A primary is best, and of two primaries the
// one that made the copy's last claim. Next comes a site that is in contact with a primary. Otherwise the site with
// more history wins, because the site with less history is the one that drops its claims ([lineage.Decide]).
func (c candidate) beats(other candidate) bool {
	switch {
	case c.primary != other.primary:
		return c.primary
	case c.primary && c.owner != other.owner: // a copy does not leave a primary that takes writes
		return c.owner
	case c.inContact != other.inContact:
		return c.inContact
	}
	return lineage.Less(other.applied, c.applied)
}

// resolve requests the source's entry for a directory.
func (r *Remote) resolve(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	ctx, cancel := r.RequestContext(ctx, r.Timeouts.Request)
	defer cancel()
	return api.ResolveAt(ctx, r.Link.Talk.Conn(), r.Peer, name)
}

// refreshState requests the source's directory ID, role and position, and stores them in r.
func (r *Remote) refreshState(ctx context.Context, name events.DirectoryName) error {
	at, err := r.resolve(ctx, name)
	if err != nil {
		return follow.MarkAbsent(err)
	}
	r.removed = at.RemovedHistories
	r.Directory = at.ID
	r.candidate = candidate{primary: at.Role == events.Master}
	var status api.Status
	if !r.primary || r.hasRivals { // a primary is asked only if the pool has other peers, which may have replaced it
		// A site that does not reply counts as not replaced, and as having no contact with a primary.
		status, _ = api.DirectoryStatus.Call(ctx, r.Source, api.Nothing{})
	}
	switch {
	case status.Replaced != nil:
		r.candidate = candidate{replaced: true, applied: status.Applied}
	case r.primary:
		r.SetPrimary()
		r.candidate.answer = follow.Answer{Primary: true}
	case status.Ending: // it counts as ended already, or a new replica could be filled with the removed directory
		return follow.MarkAbsent(fault.New(fault.NotFound, "its primary has removed the directory"))
	default:
		r.candidate.applied = status.Applied
		r.candidate.inContact = status.Primary != "" && status.Lag.SilentFor == 0 && status.Split == nil
		r.candidate.primarySite = status.Primary
		r.candidate.answer = follow.Answer{Replica: status.Role == events.Slave && !status.Demoted, Absent: status.Absent}
	}
	return nil
}

// currentState requests the state of a source that is being followed, without changing r.
func (r *Remote) currentState(ctx context.Context, name events.DirectoryName) (candidate, error) {
	probe := &Remote{Source: r.OnSameLink(""), Peer: r.Peer, hasRivals: true}
	err := probe.refreshState(ctx, name)
	return probe.candidate, err
}

// remoteCopy returns the source's copy, for requests about its history.
func (r *Remote) remoteCopy() host.RemoteCopy {
	return host.RemoteCopy{Conn: r.Link.Talk.Conn(), Directory: r.Directory, Peer: r.Peer, Self: r.FollowerSite}
}

// fetchHistory requests as much of the source's history as a comparison with local needs.
func (r *Remote) fetchHistory(ctx context.Context, local lineage.History) (lineage.History, error) {
	ctx, cancel := r.RequestContext(ctx, r.Timeouts.Request)
	defer cancel()
	return r.remoteCopy().History(ctx, local)
}

// fetchHistoryID requests the history ID of the source's directory. It returns "" (unknown) if the request fails, or
// the source's copy is not open or has no history yet.
func (r *Remote) fetchHistoryID(ctx context.Context, log *slog.Logger) (history string) {
	reqCtx, cancel := r.RequestContext(ctx, r.Timeouts.Request)
	defer cancel()
	history, err := r.remoteCopy().Identity(reqCtx)
	if err != nil {
		log.Debug("a source did not report its history ID", "site", r.Site, "error", err)
	}
	return history
}

// closeOnError returns r if err is nil. Otherwise it closes r, and returns err with the site's name.
func (r *Remote) closeOnError(err error) (*Remote, error) {
	if err == nil {
		return r, nil
	}
	r.Close()
	return nil, follow.SiteError{Peer: r.Peer, Err: err}
}

// Close leaves the source. r may be nil.
func (r *Remote) Close() {
	if r != nil {
		r.Leave()
	}
}

// checkCovers makes sure that an automatic resync loses nothing. It returns [follow.ErrNotCovered] if the source's
// history lacks a part of the history of old, the copy that is to be replaced. A resync that an operator has requested
// is not checked.
func (r *Remote) checkCovers(ctx context.Context, old *follow.Donor) error {
	if !old.Automatic {
		return nil
	}
	remote, err := r.fetchHistory(ctx, host.HistoryOf(old.Store))
	if err != nil {
		return err
	}
	return old.CheckCoveredBy(remote)
}
