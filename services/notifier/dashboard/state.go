package dashboard

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/dashboard/trend"
)

// Snapshot is the result of one poll of the site.
type Snapshot struct {
	overview.Survey
	URL string // where commands reach the site
	// PlanFile returns the file of the recovery plan for a scope, or "". It may be nil.
	PlanFile func(scope string) string
}

// healthy sorts after every rank.
const healthy condition.Rank = 1 << 10

// row is a directory, and how much attention it needs.
type row struct {
	overview.Row
	rank       condition.Rank // of its worst warning, or healthy
	serves     bool           // see [overview.Row.ServesGuests]
	reported   bool           // its host has answered the poll
	contents   *api.Contents  // nil if its host has not counted them
	restorable bool           // it has a history
	protection overview.PoolProtection
}

// lag returns the lag of a replica, or of a primary's replicas. Its seconds are those that a fail-over would lose.
func (r *row) lag() api.Lag {
	lag := overview.WorstLag(r.Lag, r.Replicas)
	if c := r.protection.Replica; c.Have > 0 {
		lag.Seconds = c.OldestSeconds
	}
	return lag
}

// mirrored reports whether two sites have a copy that is kept current.
func (r *row) mirrored() bool {
	return r.protection.Replica.Have > 0 && (r.Role == events.Master || r.State == overview.Replaying)
}

// unprotected reports whether the directory is a primary that is known to have no second copy, no replica, no snapshot
// and no backup.
func (r *row) unprotected() bool {
	p := r.protection
	noSecondCopy := p.Copies.Most < 2
	noSnapshot := p.Snapshot.Have == 0 && p.Snapshot.Unknown == 0
	noBackup := p.Backup.Have == 0
	return r.Role == events.Master && noSecondCopy && p.Replica.None > 0 && noSnapshot && noBackup
}

// diverged reports whether another site has gone on with a history of its own, so that neither lags the other.
func (r *row) diverged() bool {
	onlyReplicaIsReplaced := r.Replaces != nil && len(r.Replicas) < 2
	return r.State == overview.SplitBrain || r.State == api.StateReplaced || onlyReplicaIsReplaced
}

// knowsBacklog reports whether the bytes of the lag are current. A replica cannot count what a silent primary writes.
func (r *row) knowsBacklog() bool {
	hasOtherSide := r.Role != events.Master || len(r.Replicas) > 0
	return r.reported && hasOtherSide && !r.diverged() && r.Outage == nil
}

// unheard reports whether the directory's primary or one of its replicas is silent, so that its lag may be greater than
// is known.
func (r *row) unheard() bool {
	if r.Outage != nil {
		return true
	}
	isSilent := func(p api.Replica) bool { return p.State == api.ReplicaSilent }
	return !r.diverged() && slices.ContainsFunc(r.Replicas, isSilent)
}

// clients returns the directory's gateways and programs. Until the host has counted them, only the absent ones are known.
func (r *row) clients() (all []api.ClientSummary) {
	if r.contents != nil {
		for _, c := range r.contents.Gateways {
			c.State = r.clientState(c.ID, c.State)
			all = append(all, c)
		}
		return all
	}
	for _, c := range r.AbsentClients {
		all = append(all, api.ClientSummary{ID: c.ID, Name: c.Name, State: c.State, Images: len(c.Open)})
	}
	return all
}

// The states that are shown for a connected client that has a problem.
const (
	clientPartlyEvicted = "partly evicted"
	clientRefused       = "cannot use a site"
)

// clientState returns the state to show for one of the directory's clients.
func (r *row) clientState(id events.ClientID, state string) string {
	switch {
	case state != api.ClientConnected:
	case slices.ContainsFunc(r.Evictions, func(e api.Eviction) bool { return e.Client == id }):
		return clientPartlyEvicted
	case slices.ContainsFunc(r.RefusedClients, func(c api.KnownClient) bool { return c.ID == id }):
		return clientRefused
	}
	return state
}

// State is the fold of the site's snapshots and events.
type State struct {
	guests   []overview.GuestLine
	last     *Snapshot
	rows     []row          // sorted by rank, then by name
	index    map[string]int // into rows, by name
	summary  summary
	pools    []overview.PoolProtection
	total    overview.PoolProtection
	concerns []concern // the worst first
	onsets   onsets
	failure  string
	failed   time.Time // since when polls fail; zero while they succeed

	lags    map[string]*series // of each directory, by name
	sampled time.Time
	day     trend.Day
	reading trend.Reading // the last one

	listings map[poolAt]*listing // for each peer of the last poll, by its UUID

	usage   usage
	details detailsCache
	recent  []events.LifecycleNoted // oldest first
}

// notAsked is the failure before the first poll.
const notAsked = "it was not asked yet"

// NewState returns the state before the first poll.
func NewState(now time.Time) *State {
	return &State{failed: now, failure: notAsked, details: detailsCache{}}
}

// ApplySnapshot applies the result of a successful poll.
func (s *State) ApplySnapshot(snapshot Snapshot) {
	s.last = &snapshot
	s.failed = time.Time{}
	s.failure = ""
	s.rows = rowsOf(snapshot)
	s.index = make(map[string]int, len(s.rows))
	for i := range s.rows {
		s.index[s.rows[i].Directory] = i
	}
	s.summary = summarize(s.rows)
	s.pools = snapshot.Protection()
	s.total = overview.TotalProtection(s.pools)

	s.compareListings()
	warnings := snapshot.Warnings()
	s.onsets = s.onsets.next(warnings, snapshot.At)
	s.concerns = lists.Map(snapshot.Causes(warnings), s.onsets.concernOf)
	s.guests = snapshot.Guests()
	s.sampleLags(snapshot.At)
}

// rowsOf returns a snapshot's directories, the worst first.
func rowsOf(snapshot Snapshot) []row {
	copies := make(map[events.DirectoryID]api.CopyCount, len(snapshot.Map.Directories))
	for _, d := range snapshot.Map.Directories {
		copies[d.ID] = d.CopyCount()
	}

	rows := make([]row, len(snapshot.Rows))
	for i, surveyed := range snapshot.Rows {
		status, reported := snapshot.Reports.Statuses[surveyed.ID]
		r := row{
			Row:        surveyed,
			rank:       healthy,
			reported:   reported,
			contents:   status.Contents,
			restorable: status.Retained != nil && status.Retained.Reaches != nil,
			protection: overview.PoolProtection{Protection: surveyed.Protection(snapshot.At), Copies: copies[surveyed.ID]},
		}
		if rank, wrong := surveyed.Worst(); wrong {
			r.rank = rank
		}
		r.serves = surveyed.ServesGuests() && !snapshot.Map.Site.NoQuorum
		// If a directory serves its guests, its alarm is about the other site, and is lowered to a warning here. Such an
		// alarm would be repeated in every row, and hide the directories whose guests are affected.
		if r.serves && r.rank.Critical() {
			r.rank = condition.Lagging
		}
		rows[i] = r
	}

	slices.SortFunc(rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), strings.Compare(a.Directory, b.Directory))
	})
	return rows
}

// sampleLags adds each directory's current lag to the samples from which its small lag chart is drawn. It drops the
// samples of removed directories.
func (s *State) sampleLags(at time.Time) {
	slot := at.Truncate(sampleInterval)
	passed := int(slot.Sub(s.sampled) / sampleInterval)
	lags := make(map[string]*series, len(s.rows))
	for i := range s.rows {
		r := &s.rows[i]
		kept := s.lags[r.Directory]
		if kept == nil {
			kept = &series{}
		}
		kept.advance(passed, r.lag().Seconds)
		lags[r.Directory] = kept
	}
	s.sampled = slot
	s.lags = lags
}

// ApplyFailure records that a poll failed, and why.
func (s *State) ApplyFailure(at time.Time, why string) {
	if s.failed.IsZero() {
		s.failed = at
	}
	s.failure = why
}

// blind reports whether the last poll has failed.
func (s *State) blind() bool { return !s.failed.IsZero() && s.failure != notAsked }

// row returns a directory, or nil if the last poll has not found it.
func (s *State) row(name string) *row {
	if i, ok := s.index[name]; ok {
		return &s.rows[i]
	}
	return nil
}

// current returns the severity to show for l. Good becomes Unknown while polls fail or the site has no quorum, because
// old data does not prove that anything is still good.
func (s *State) current(l Level) Level {
	if l == Good && (!s.failed.IsZero() || s.last.Map.Site.NoQuorum) {
		return Unknown
	}
	return l
}

// useDetails records that a page shows the named directory. If the directory's details, such as its images and
// snapshots, are due to be fetched from its host, it returns the request for that and true. A host that has not
// answered the last poll is not asked.
func (s *State) useDetails(name string, now time.Time) (detailsRequest, bool) {
	r := s.row(name)
	if r == nil || !r.reported || !s.failed.IsZero() {
		return detailsRequest{}, false
	}
	if due := s.details.use(r.ID, now); !due {
		return detailsRequest{}, false
	}
	return detailsRequest{id: r.ID, primary: r.Role == events.Master, known: s.details[r.ID].details}, true
}
