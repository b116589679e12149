package follow

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// Answer is what a peer has said of its copy. It is zero for a peer that has not answered.
type Answer struct {
	Primary bool
	Replica bool // it is a replica, and its history does not end with a demotion
	Absent  bool // see [api.Status]
}

// inquiry is the result of the last attempt to ask a peer for the directory.
type inquiry struct {
	Answer

	absence      error     // the peer has no such directory
	failure      error     // the peer has not said whether it is the primary
	notPrimaryAt time.Time // when it last said that it is not
}

// RecordAnswer remembers what a peer has said of its copy, or that it has no such directory. err is the result of asking
// the peer for the directory under ctx.
func (st *Status) RecordAnswer(ctx context.Context, peer events.PeerAdded, answer Answer, err error) {
	if err != nil && ctx.Err() != nil { // this site has stopped waiting, which says nothing about the peer
		return
	}

	st.mu.Lock()
	defer st.mu.Unlock()
	result := inquiry{Answer: answer, notPrimaryAt: st.inquiries[peer.Site].notPrimaryAt}
	code := fault.CodeOf(err)
	switch {
	case errors.As(err, new(AbsentError)):
		result.absence = SiteError{Peer: peer, Err: err}
	case err == nil, code == fault.NotFound, code == fault.NotPrimary, errors.Is(err, ErrOtherDirectory):
	default:
		result.failure = SiteError{Peer: peer, Err: err}
		st.dir.Wakeup.Notify() // for the alarms
	}
	if result.failure == nil && !answer.Primary {
		result.notPrimaryAt = time.Now()
	}
	st.inquiries[peer.Site] = result
}

// unheardThirdSite looks for a peer that may have become primary unnoticed. After a demotion, a copy can follow another
// replica that knows of no primary either, and whose heads then prove nothing. The result is for how long a peer that
// fails to answer, other than that source, may have been primary, and its error. It is zero if there is no such peer.
//
// h is the last known state of the primary, and tag is the copy's newest claim, or nil. The caller holds mu.
func (st *Status) unheardThirdSite(h *primaryState, tag *events.TagClaimed, now time.Time) (longest time.Duration, failure error) {
	demoted := tag != nil && tag.Reason == events.TagDemoted
	if !demoted || h.primary() != "" || len(st.dir.Peers()) < 2 {
		return 0, nil
	}
	sinceDemotion := h.now(now).Sub(tag.Mark.Time.Time())
	for _, peer := range st.dir.Peers() {
		last := st.inquiries[peer.Site]
		if last.failure == nil || peer.Site == h.lastSite {
			continue
		}
		if quiet := min(now.Sub(last.notPrimaryAt), sinceDemotion); quiet > max(longest, api.SilenceGrace) {
			longest = quiet
			failure = last.failure
		}
	}
	return longest, failure
}
