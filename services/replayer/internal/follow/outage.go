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
	"tidemark/internal/base/prose"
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

func (e SiteError) Error() string { return e.Text().String() }

// Text names the site and its address, which the cause does not.
func (e SiteError) Text() prose.Text {
	return prose.Sprintf("site %s at %s: %v", e.Peer.Site, redact.URL(e.Peer.URL), hints.WithoutForeignCommands(e.Unwrap()))
}

// Unwrap returns the cause, with its remedy.
func (e SiteError) Unwrap() error {
	if !isMirroringOffThere(e.Err) {
		return e.Err
	}
	enable := hints.PlaceOf(e.Peer).Step("mirror", "enable", cmp.Or(e.Peer.RemotePool, e.Peer.Pool))
	return hints.Errorf("%w; `%s` turns it on", e.Err, enable)
}

// isMirroringOffThere reports whether err is another site's refusal because mirroring is disabled at that site. Release
// 0.6.0 sends no reason, only the text.
func isMirroringOffThere(err error) bool {
	return err != nil && (fault.ReasonOf(err) == fault.MirroringOff || strings.HasSuffix(err.Error(), " is disabled there"))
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

// outageOf returns the site whose silence keeps a replica from following, or nil if silence is not the problem. err is
// the error of the last attempt to follow. silent means that the primary has not been heard for too long. primary and
// source name the last known primary and the site that was followed last; either may be empty.
//
// If err includes a failure of primary, or else of source, the failures of other peers are ignored. Otherwise a silent
// third site could lead to the hint to take over from a primary that does reply.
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
			return &api.Outage{Site: e.Peer.Site, Cause: prose.Sprintf("%s: %s", redact.URL(e.Peer.URL), peers.Cause(e.Err))}
		}
	}
	switch {
	case len(failed) > 0: // each of those sites has replied
		return nil
	// A lost link always counts. A timeout may have a local cause, so it counts only if the primary is silent too.
	case errors.Is(err, errLost), silent && isSilence(err):
		return &api.Outage{Site: cmp.Or(source, primary)}
	case silent && (err == nil || errors.Is(err, ErrReconnect)):
		return &api.Outage{Site: cmp.Or(primary, source)}
	}
	return nil
}

// describeOutage shows in s that the replica is stalled because another site does not answer. The status says so at
// every step of the loop that retries, so that it does not flicker. h is the last known state of the primary, and
// tag is the copy's newest claim, or nil. The caller holds mu.
func (st *Status) describeOutage(h *primaryState, tag *events.TagClaimed, s *api.Status) {
	blocked := s.Split != nil || st.state == SplitBrain || st.state == Disconnected
	if st.halted() || blocked || s.FullDisk != "" {
		return
	}

	primary := cmp.Or(s.Primary, s.LastPrimary)
	source := cmp.Or(h.lastSite, h.headSite)
	silent := s.Lag.SilentFor > 0
	now := time.Now()
	unheardFor, thirdSiteErr := st.unheardThirdSite(h, tag, now)
	cause := st.err
	if thirdSiteErr != nil && (cause == nil || errors.Is(cause, ErrReconnect)) {
		cause = thirdSiteErr
	}
	s.Outage = outageOf(cause, silent, primary, source)
	if s.Outage == nil {
		if s.State == string(Stopped) && silent && !errors.Is(st.err, ErrMirroringOff) {
			// The last attempt to follow was refused, so it shows no outage. But the retry is getting no reply.
			s.State = overview.Stalled
		}
		if s.Error == "" && thirdSiteErr != nil { // that site refuses to answer
			s.SetError(thirdSiteErr)
		}
		return
	}

	// While the copy follows another replica, the site that seems silent may have answered that it has no such directory,
	// or only a replica.
	absence := cmp.Or(st.inquiries[s.Outage.Site].absence, st.primaryNowReplica(h, tag))
	if absence != nil && st.state != Resyncing {
		s.State = string(Errored)
		s.Error = prose.Of(absence)
		s.Outage = nil
		s.Absent = true
		s.Primary = ""
		s.Owner = ""
		s.LastPrimary = primary
		return
	}

	// If the primary is not a peer of this site, it is heard only through the source, which the outage names as the relay.
	isPrimary := func(p events.PeerAdded) bool { return p.Site == primary }
	relayed := h.head != nil && h.head.Origin != nil
	if st.err == nil && relayed && !slices.ContainsFunc(st.dir.Peers(), isPrimary) {
		s.Outage.Site = primary
		s.Outage.Relay = source
	}
	s.Outage.Since = stampOf(h.lastSeen())
	if thirdSiteErr != nil && s.Outage.Site != source {
		s.Outage.Since = stampOf(now.Add(-unheardFor))
	}
	if st.state != Resyncing { // scripts wait for Resyncing to end, so do not hide it
		s.State = overview.Stalled
		s.Error = overview.OutageText(*s.Outage, now)
	}
}

// primaryNowReplica returns an error if the site that claimed tag, the copy's newest, answers as a replica although it
// was not demoted. That site has lost or removed the directory, and has then fetched it from a replica. The copies follow
// each other, and none hears a primary. h is the last known state of the primary. The caller holds mu.
func (st *Status) primaryNowReplica(h *primaryState, tag *events.TagClaimed) error {
	if st.err != nil || tag == nil || tag.Reason == events.TagDemoted {
		return nil //nolint:nilerr // the status shows that error by itself
	}

	var site string
	self := st.dir.Service.Node.Site
	peer, isPeer := st.dir.Service.Followers.Peers.Find(st.dir.Name.Pool, tag.Site)
	switch {
	case isPeer && st.inquiries[peer.Site].Replica:
		site = peer.Site
	case tag.Site == self.UUID && st.inquiries[h.lastSite].Absent: // the tag alone may be that of another pool here
		site = self.Name
	default:
		return nil
	}
	if heard := h.headOrigin(); heard != "" && heard != site { // a delayed copy has not applied a later primary's tag yet
		return nil
	}
	return fmt.Errorf("site %s was its primary, and now has only a replica of it", site)
}

// lastPrimary returns the name of the site that was last known to be primary. It prefers the site that made tag, the
// copy's newest claim (which may be nil), and otherwise uses h, the last known state of the primary. The result is
// empty in a split brain and after a demotion. The caller holds mu.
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

// JoinSiteErrors joins the reasons why each peer cannot be followed. If every peer has answered that it has no such
// directory, or only an unrelated one of that name, the errors are simply joined. Otherwise a failed peer may have the
// right directory. The result is then an [UnreachableError], which leaves out the errors about unrelated directories.
func JoinSiteErrors(errs []error) error {
	isOther := func(err error) bool { return errors.Is(err, ErrOtherDirectory) }
	mayHaveIt := func(err error) bool { return !isOther(err) && fault.CodeOf(err) != fault.NotFound }
	if !slices.ContainsFunc(errs, mayHaveIt) {
		return errors.Join(errs...)
	}
	return UnreachableError{errors.Join(slices.DeleteFunc(errs, isOther)...)}
}
