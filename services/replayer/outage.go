package replayer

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
	"tidemark/internal/status/overview"
)

// siteError is a failure to follow one site.
type siteError struct {
	peer events.PeerAdded
	err  error
}

// Error names the site and its address; the cause does neither.
func (e siteError) Error() string {
	return fmt.Sprintf("site %s at %s: %v", e.peer.Site, redact.URL(e.peer.URL), e.err)
}

// Unwrap returns the cause.
func (e siteError) Unwrap() error { return e.err }

// siteErrors returns what err says of each site.
func siteErrors(err error) (all []siteError) {
	switch e := err.(type) { //nolint:errorlint // it walks the tree, of which errors.As gives one leaf
	case siteError:
		return []siteError{e}
	case interface{ Unwrap() error }:
		return siteErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			all = append(all, siteErrors(one)...)
		}
	}
	return all
}

// isSilence reports whether a site did not answer, as opposed to one that answered with a refusal.
// A question is cancelled when its link ends.
func isSilence(err error) bool {
	return fault.CodeOf(err) == fault.Timeout || errors.Is(err, errLost) || errors.Is(err, context.Canceled) || errors.Is(err, nats.ErrConnectionClosed)
}

// outageOf decides whether a replica is held up by a silent site, and by which. err is that of the last try to
// follow; primary and source are the sites that were known last, or empty. Their word counts before that of other
// peers, so that nobody is advised to take over from a primary that answers.
func outageOf(err error, unheard bool, primary, source string) *api.Outage {
	failed := siteErrors(err)
	for _, site := range []string{primary, source} {
		if i := slices.IndexFunc(failed, func(e siteError) bool { return e.peer.Site == site }); i >= 0 {
			failed = failed[i : i+1]
			break
		}
	}
	slices.SortFunc(failed, func(a, b siteError) int { return strings.Compare(a.peer.Site, b.peer.Site) })
	for _, e := range failed {
		if isSilence(e.err) {
			return &api.Outage{Site: e.peer.Site, Cause: redact.URL(e.peer.URL) + ": " + peers.Cause(e.err)}
		}
	}
	switch {
	case len(failed) > 0:
		return nil
	case errors.Is(err, errLost), unheard && isSilence(err): // a timeout alone may be one of this site
		return &api.Outage{Site: cmp.Or(source, primary)}
	case unheard && (err == nil || errors.Is(err, errLookAgain)):
		return &api.Outage{Site: cmp.Or(primary, source)}
	}
	return nil
}

// describeOutage shows a replica as stalled while a site is silent, whichever step of trying again it
// is at. It is called under the lock.
func (st *standing) describeOutage(h *heard, s *api.Status) {
	if st.halted() || s.Split != nil || s.FullDisk != "" || st.state == Disconnected || st.state == SplitBrain {
		return
	}
	primary, source := cmp.Or(s.Primary, s.LastPrimary), cmp.Or(h.lastSite, h.headOf)
	if s.Outage = outageOf(st.err, s.Lag.Unheard > 0, primary, source); s.Outage == nil {
		if s.State == string(Stopped) && s.Lag.Unheard > 0 && !errors.Is(st.err, errSwitchedOff) {
			s.State = overview.Stalled // the try after a refusal gets no answer
		}
		return
	}
	isPrimary := func(p events.PeerAdded) bool { return p.Site == primary }
	if st.err == nil && h.head != nil && h.head.Origin != nil && !slices.ContainsFunc(st.dir.peers(), isPrimary) {
		s.Outage.Site, s.Outage.Relay = primary, source
	}
	s.Outage.Since = events.InstantOf(h.lastSaid())
	if st.state != Resyncing { // programs wait for the end of that state
		s.State, s.Error = overview.Stalled, overview.OutageText(*s.Outage, time.Now())
	}
}

// primaryBy names the site that was primary when the copy, whose newest claim is tag, last heard of
// one. It is called under the lock.
func (st *standing) primaryBy(h *heard, tag *events.TagClaimed) string {
	if st.impasse.split != nil || tag != nil && tag.Reason == events.TagDemoted {
		return ""
	}
	if tag != nil {
		if peer, ok := st.dir.Service.Clients.Peers.Find(st.dir.Name.Pool, tag.Site); ok {
			return peer.Site
		}
	}
	return h.headFrom()
}

// awayError says that a site did not answer which may have the directory.
type awayError struct{ error }

// Unwrap returns what the sites said.
func (e awayError) Unwrap() error { return e.error }

// unfound joins why each peer is none to follow. That one has another directory of the name counts for
// nothing while one is away that may have the right one.
func unfound(errs []error) error {
	isOther := func(err error) bool { return errors.Is(err, errOtherLife) }
	if !slices.ContainsFunc(errs, func(err error) bool { return !isOther(err) && fault.CodeOf(err) != fault.NotFound }) {
		return errors.Join(errs...)
	}
	return awayError{errors.Join(slices.DeleteFunc(errs, isOther)...)}
}
