package replayer

import (
	"context"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/lineage"
)

// remote is a source at a peer. It is reached over the link that all directories share which are followed there.
type remote struct {
	*source
	peer      events.PeerAdded
	candidate      // as it stood when it was chosen
	begun     bool // it took the registration while it was asked how it stands
}

// candidate is what is known of a site when one to follow is chosen.
type candidate struct {
	primary bool
	// hears: it hears a primary now, and goes on with what that has. Sites that follow each
	// other, and no other, do not; nor does one that hears only of who was demoted.
	hears   bool
	of      string // the primary's name, if it hears one
	applied events.Mark
	history string // that of its directory, if a copy is to be filled from it; empty: not known
}

// authority is what the site speaks for.
func (c candidate) authority() lineage.Authority {
	switch {
	case c.primary:
		return lineage.Owns
	case c.hears:
		return lineage.Hears
	}
	return lineage.Alone
}

// beats reports whether a site is to be followed rather than another: the primary, else one
// that hears the primary, else the one that holds more. Who holds less gives up claims for
// it, never the other way round ([lineage.Decide]).
func (c candidate) beats(other candidate) bool {
	switch {
	case c.primary != other.primary:
		return c.primary
	case c.hears != other.hears:
		return c.hears
	}
	return lineage.Less(other.applied, c.applied)
}

// appraise asks a source how it stands.
func (r *remote) appraise(ctx context.Context, name events.DirectoryName) error {
	asking, cancel := r.during(ctx, r.timeouts.Request)
	at, err := api.ResolveAt(asking, r.link.Talk.Conn(), r.peer, name)
	cancel()
	if err != nil {
		return err
	}
	r.directory, r.candidate = at.ID, candidate{primary: at.Role == events.Master}
	if r.candidate.primary {
		r.SetPrimary()
		return nil
	}
	// One that does not tell is as good as one that hears nobody.
	status, err := askSource[api.Status](ctx, r.source, api.DirectoryStatus, api.Nothing{})
	if err == nil {
		r.candidate.applied = status.Applied
		r.candidate.hears, r.candidate.of = status.Primary != "" && status.Lag.Unheard == 0, status.Primary
	}
	return nil
}

// appraiseAgain asks a source that is followed how it stands now.
func (r *remote) appraiseAgain(ctx context.Context, name events.DirectoryName) (candidate, error) {
	again := &remote{source: r.OnSameLink(""), peer: r.peer}
	err := again.appraise(ctx, name)
	return again.candidate, err
}

// holding returns the directory at a source, to ask about its history.
func (r *remote) holding() host.Holding {
	return host.Holding{Conn: r.link.Talk.Conn(), Directory: r.directory, Peer: r.peer, Self: r.clientSite}
}

// askHistory asks for as much of the source's history as a comparison with ours needs.
func (r *remote) askHistory(ctx context.Context, ours lineage.History) (lineage.History, error) {
	ctx, cancel := r.during(ctx, r.timeouts.Request)
	defer cancel()
	return r.holding().History(ctx, ours)
}

// identify asks a source which directory it has. One whose copy is not open cannot tell, and is not
// copied from either.
func (r *remote) identify(ctx context.Context, log *slog.Logger) (history string) {
	asking, cancel := r.during(ctx, r.timeouts.Request)
	defer cancel()
	history, err := r.holding().Identity(asking)
	if err != nil {
		log.Debug("a source does not tell which directory it has", "site", r.site, "error", err)
	}
	return history
}

// unless returns the source, or closes it because of an error.
func (r *remote) unless(err error) (*remote, error) {
	if err == nil {
		return r, nil
	}
	r.close()
	return nil, siteError{peer: r.peer, err: err}
}

// close leaves the source; one that is none has none.
func (r *remote) close() {
	if r != nil {
		r.leave()
	}
}

// checkCovers is [follow.Donor.CheckCoveredBy] for the source's history.
func (r *remote) checkCovers(ctx context.Context, old *donor) error {
	if !old.unasked {
		return nil
	}
	theirs, err := r.askHistory(ctx, host.HistoryOf(old.replica))
	if err != nil {
		return err
	}
	return old.losesNothing(theirs)
}
