package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// SiteError is a failure to follow one site.
type SiteError struct {
	Peer events.PeerAdded
	Err  error
}

// Error names the site and its address, which the cause does not.
func (e SiteError) Error() string {
	return fmt.Sprintf("site %s at %s: %v", e.Peer.Site, redact.URL(e.Peer.URL), hints.WithoutForeignCommands(e.Unwrap()))
}

// Unwrap returns the cause, with its remedy.
func (e SiteError) Unwrap() error {
	if !isMirroringOffThere(e.Err) {
		return e.Err
	}
	enable := hints.PlaceOf(e.Peer).Step("mirror", "enable", cmp.Or(e.Peer.RemotePool, e.Peer.Pool))
	return hints.Errorf("%w; `%s` turns it on", e.Err, enable)
}

// siteErrors returns each [SiteError] in the tree of err.
func siteErrors(err error) (all []SiteError) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first match
	case SiteError:
		return []SiteError{e}
	case interface{ Unwrap() error }:
		return siteErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			all = append(all, siteErrors(one)...)
		}
	}
	return all
}

// isSilence reports whether err means that a site did not reply, as opposed to a refusal. A request is cancelled when
// its link ends.
func isSilence(err error) bool {
	return fault.CodeOf(err) == fault.Timeout ||
		errors.Is(err, errLost) ||
		errors.Is(err, context.Canceled) ||
		errors.Is(err, nats.ErrConnectionClosed)
}

// outageOf returns the silent site that blocks a replica, or nil. err is the error of the last attempt to follow, and
// silent means that the primary's heads are overdue. primary and source are the last known sites, or empty. Their
// errors take precedence over those of other peers, so that no hint suggests taking over from a primary that replies.
func outageOf(err error, silent bool, primary, source string) *api.Outage {
	failed := siteErrors(err)
	for _, site := range []string{primary, source} {
		if i := slices.IndexFunc(failed, func(e SiteError) bool { return e.Peer.Site == site }); i >= 0 {
			failed = failed[i : i+1]
			break
		}
	}
	slices.SortFunc(failed, func(a, b SiteError) int { return strings.Compare(a.Peer.Site, b.Peer.Site) })
	for _, e := range failed {
		if isSilence(e.Err) {
			return &api.Outage{Site: e.Peer.Site, Cause: redact.URL(e.Peer.URL) + ": " + peers.Cause(e.Err)}
		}
	}
	switch {
	case len(failed) > 0: // each of those sites has replied
		return nil
	case errors.Is(err, errLost), silent && isSilence(err): // a timeout alone may have a local cause
		return &api.Outage{Site: cmp.Or(source, primary)}
	case silent && (err == nil || errors.Is(err, ErrReconnect)):
		return &api.Outage{Site: cmp.Or(primary, source)}
	}
	return nil
}

// describeOutage shows a replica as stalled while a site is silent, at every step of the retry loop. The caller holds
// mu.
func (st *Status) describeOutage(h *primaryState, s *api.Status) {
	blocked := s.Split != nil || st.state == SplitBrain || st.state == Disconnected
	if st.halted() || blocked || s.FullDisk != "" {
		return
	}

	primary := cmp.Or(s.Primary, s.LastPrimary)
	source := cmp.Or(h.lastSite, h.headSite)
	silent := s.Lag.SilentFor > 0
	s.Outage = outageOf(st.err, silent, primary, source)
	if s.Outage == nil {
		if s.State == string(Stopped) && silent && !errors.Is(st.err, ErrMirroringOff) {
			s.State = overview.Stalled // the retry after a refusal gets no reply
		}
		return
	}

	// The site that seems silent may have answered that it has no such directory, while the copy follows another replica.
	if absence := st.absentAt[s.Outage.Site]; absence != nil && st.state != Resyncing {
		s.State = string(Errored)
		s.Error = absence.Error()
		s.Outage = nil
		s.Absent = true
		s.Primary = ""
		s.Owner = ""
		s.LastPrimary = primary
		return
	}

	isPrimary := func(p events.PeerAdded) bool { return p.Site == primary }
	relayed := h.head != nil && h.head.Origin != nil
	if st.err == nil && relayed && !slices.ContainsFunc(st.dir.Peers(), isPrimary) {
		s.Outage.Site = primary
		s.Outage.Relay = source
	}
	s.Outage.Since = stampOf(h.lastSeen())
	if st.state != Resyncing { // scripts wait for Resyncing to end, so do not hide it
		s.State = overview.Stalled
		s.Error = overview.OutageText(*s.Outage, time.Now())
	}
}

// lastPrimary returns the last known primary's site for a copy whose newest claim is tag. It is empty in a split brain
// and after a demotion. The caller holds mu.
func (st *Status) lastPrimary(h *primaryState, tag *events.TagClaimed) string {
	if st.blockage.split != nil || (tag != nil && tag.Reason == events.TagDemoted) {
		return ""
	}
	if tag != nil {
		if peer, ok := st.dir.Service.Followers.Peers.Find(st.dir.Name.Pool, tag.Site); ok {
			return peer.Site
		}
	}
	return h.headOrigin()
}

// UnreachableError means that a site which may have the directory did not reply.
type UnreachableError struct{ error }

// Unwrap returns the errors of the sites.
func (e UnreachableError) Unwrap() error { return e.error }

// JoinSiteErrors joins the reasons why each peer cannot be followed. If a peer that may have the right directory has
// failed, it returns an [UnreachableError] that omits [ErrOtherDirectory].
func JoinSiteErrors(errs []error) error {
	isOther := func(err error) bool { return errors.Is(err, ErrOtherDirectory) }
	mayHaveIt := func(err error) bool { return !isOther(err) && fault.CodeOf(err) != fault.NotFound }
	if !slices.ContainsFunc(errs, mayHaveIt) {
		return errors.Join(errs...)
	}
	return UnreachableError{errors.Join(slices.DeleteFunc(errs, isOther)...)}
}
