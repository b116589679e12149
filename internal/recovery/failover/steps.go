package failover

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// take sends the requests for a directory's next step. taken is false if the step itself was not carried out, for
// example because the directory's present state calls for another step.
func (m *Move) take(ctx context.Context, t *task) (taken bool, err error) {
	if err := m.checkStep(t); err != nil {
		t.attempts = attemptsMax // give up, because a retry would choose the same forbidden step
		return false, err
	}
	request, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	switch t.step {
	case Add:
		return true, fault.Ignore(fault.Exists, api.MirrorAdd.Do(request, m.Here, api.Track{DirectoryName: t.name, From: t.peer.Site}))
	case Force:
		return true, m.force(request, t)
	case Promote:
		return true, m.promote(ctx, t)
	default:
	}

	if m.cancels(t.pair) {
		return false, m.cancelResync(request, t)
	}
	if t.sent == t.step && (t.step == Resync || t.step == Overrule) { // a second request would restart the resync
		return false, nil
	}

	// The other steps demote a site or give up a history, so they need the directory's present state.
	now, err := m.reread(request, *t.pair)
	if err != nil || m.decide(now).step != t.step {
		return false, err
	}
	switch t.step {
	case Yield:
		return true, demote(request, m.Here, t.name)
	case Resync:
		t.lost = m.lossOf(request, now, Resync)
		// If the old and the new copy do not fit side by side, --discard deletes the old copy first.
		if t.emptiesFirst() {
			empty := api.EmptyRequest{End: now.here.status.Position.Position}
			return true, api.MirrorEmpty.Do(request, m.Here.HostOnce(now.here.Directory), empty)
		}
		return true, api.MirrorResync.Do(request, m.Here, api.Resync{DirectoryName: t.name, KeepRefused: !m.Discard})
	case Overrule:
		t.lost = m.lossOf(request, now, Overrule)
		return true, m.overrule(request, now)
	default:
	}

	// The step is Switch. A demotion without an answer may have happened, so the promotion is tried then too.
	if err := demote(request, t.peer.client, t.peer.nameOf(t.name)); err != nil && !unanswered(err) {
		return false, err
	}
	t.demoted = true
	return true, m.promote(ctx, t)
}

// checkStep is a last guard against a bug in the move's decisions. It returns an error for a step that makes a second
// primary or gives up data, unless the operator's flags allow that step. The sites cannot make this check, because to
// them every request of the move is an operator's request.
func (g Goal) checkStep(t *task) error {
	var what string
	switch {
	case t.step == Force && !g.Force:
		what = "be promoted by force without --force"
	case t.step == Promote && t.there.takesWrites():
		what = "be promoted while the other site takes writes"
	case t.step == Overrule && (!g.Back || g.Keep != g.site):
		what = "lose its history at the other site without --keep"
	case t.resyncs() && !g.Back:
		what = "lose its history here in a fail-over"
	case t.resyncs() && g.Discard && !g.announced[t.name]:
		what = "be discarded although the plan did not say so"
	case t.emptiesFirst() && !g.Discard:
		what = "be emptied without --discard"
	default:
		return nil
	}
	return fault.New(fault.Internal, "broken invariant: %s would %s", t.name, what)
}

// reread reads a directory's state at both sites again. The state from the last look may be minutes old when the
// directory's turn comes. The other site's state stays as it is if the move has no access to that site.
func (m *Move) reread(ctx context.Context, p pair) (_ *pair, err error) {
	if p.peer.client != nil {
		if p.there, err = read(ctx, p.peer.client, p.peer.nameOf(p.name)); err != nil {
			return nil, err
		}
	}
	p.here, err = read(ctx, m.Here, p.name)
	return &p, err
}

func demote(ctx context.Context, at *admin.Client, name events.DirectoryName) error {
	return fault.Ignore(fault.NotPrimary, api.MirrorDemote.Do(ctx, at, name))
}

// promote promotes a demoted directory at this site, without force. It repeats a failed promotion as long as the
// replica is still catching up. If the promotion keeps failing, it rolls back where that is safe: the demoted site is
// promoted again.
func (m *Move) promote(ctx context.Context, t *task) (err error) {
	reached := t.here.status.Position.Position
	for since := time.Now(); time.Since(since) < m.Timeout/3; wait.Sleep(ctx, admin.RetryDelay) {
		var here side
		if here, err = m.promoteOnce(ctx, t.name); err == nil {
			return nil
		}
		at := here.status.Position.Position
		// Progress restarts the timeout, but not while the replica has a primary. That primary's new writes could keep
		// the replica advancing, and this loop running, for ever.
		if at > reached && here.status.Primary == "" {
			reached = at
			since = time.Now()
		}
	}

	// A roll-back is safe only if the other site asks this site for consent to its promotion. It does not ask a peer
	// that only receives, so it could then become a second primary.
	canRollBack := t.peer.client != nil && t.peer.Direction == events.ReceiveAndSend
	demotedThere := t.step == Switch || t.there.status.Demoted
	if canRollBack && demotedThere {
		ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
		defer cancel()
		_, refused := t.peer.client.Promote(ctx, t.peer.nameOf(t.name), false)
		t.rolledBack = refused == nil
	}
	return err
}

// promoteOnce makes one attempt to promote a directory at this site, without force. It also succeeds if another move
// has already promoted the directory. After a failure, it returns the state of the copy here.
func (m *Move) promoteOnce(ctx context.Context, name events.DirectoryName) (here side, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	if _, err = m.Here.Promote(ctx, name, false); err != nil {
		here, _ = read(ctx, m.Here, name) // if this fails too, the promotion's error is the more useful one
	}
	if here.primary() && here.open() {
		return here, nil
	}
	return here, err
}

// force promotes a directory at this site by force, without the other site, and notes what is lost.
func (m *Move) force(ctx context.Context, t *task) error {
	lost := t.expectedLoss()
	err := m.Here.PromoteReplacing(ctx, t.name)
	if t.lost == nil || lost.Known {
		t.lost = lost
	}
	return err
}

// overrule makes the other site give up its history of a directory and resync from this site. That site's own writes
// are kept as conflict images. If necessary, this site is first promoted by force, so that the directory has a primary
// even if the move is killed. Without access to the other site, only the promotion is done.
func (m *Move) overrule(ctx context.Context, p *pair) error {
	if !p.here.primary() || replaced(&p.here) {
		if _, err := m.Here.Promote(ctx, p.name, true); err != nil {
			return err
		}
	}
	if p.peer.client == nil || !p.there.exists() {
		return nil
	}
	name := p.peer.nameOf(p.name)
	if err := p.peer.client.YieldTo(ctx, name, m.site, false); err != nil {
		return err
	}
	err := api.MirrorResync.Do(ctx, p.peer.client, api.Resync{DirectoryName: name, KeepRefused: true})
	if err == nil {
		m.awaitAdmitting(ctx, p.here)
	}
	return err
}

// admittingTimeout is the time in which an outdated primary notices that its successor resyncs from it.
const admittingTimeout = 10 * time.Second

// awaitAdmitting waits briefly until the primary here admits new guests again. If it does not, its status says why.
func (m *Move) awaitAdmitting(ctx context.Context, here side) {
	ctx, cancel := context.WithTimeout(ctx, admittingTimeout)
	defer cancel()
	for status := here.status; status.OutdatedBy != "" && wait.Sleep(ctx, admin.RetryDelay); {
		status, _ = api.DirectoryStatus.Call(ctx, m.Here.HostOnce(here.Directory), api.Nothing{}) // no answer ends the wait
	}
}

// givenUp returns what a step would give up: the writes that one site has made since the histories diverged. That site
// is the other site for Overrule, and this site for any other step. If no split brain is known, the loss is marked as
// unknown.
func givenUp(p *pair, step Step) *admin.Loss {
	sides := p.here.status.Sides()
	if sides == nil && p.there.status.Sides() != nil {
		theirs := p.there.status.Sides() // as the other site sees them
		sides = &api.Split{Ours: theirs.Theirs, Theirs: theirs.Ours}
	}
	if sides == nil {
		return &admin.Loss{}
	}
	s := sides.Ours
	if step == Overrule {
		s = sides.Theirs
	}
	lost := &admin.Loss{Entries: s.Entries, Bytes: s.Bytes, Site: s.Site, Known: true}
	if s.Writes.From != 0 {
		lost.Seconds = s.Writes.Until.Sub(s.Writes.From).Seconds()
	}
	return lost
}
