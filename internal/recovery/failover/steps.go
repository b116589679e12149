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

// take sends the requests of a directory's step. taken is false if the directory turns out to need another.
func (m *Move) take(ctx context.Context, t *task) (taken bool, err error) {
	if err := m.checkStep(t); err != nil {
		t.attempts = attemptsMax // every round would decide the same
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
	if t.sent == t.step && (t.step == Resync || t.step == Overrule) { // a second request would start it over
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

// checkStep refuses a step that makes a second primary or gives up data, unless the operator has allowed that. The sites
// cannot tell: they see only an operator's requests.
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

// reread returns the present state of a directory. That of a round may be minutes old when its turn comes.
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

// promote repeats an orderly promotion while the replica gets further. If it keeps failing, promote rolls back: it has the
// demoted site promoted again.
func (m *Move) promote(ctx context.Context, t *task) (err error) {
	reached := t.here.status.Position.Position
	for since := time.Now(); time.Since(since) < m.Timeout/3; wait.Sleep(ctx, admin.RetryDelay) {
		var here side
		if here, err = m.promoteOnce(ctx, t.name); err == nil {
			return nil
		}
		at := here.status.Position.Position
		if at > reached && here.status.Primary == "" { // a replica that follows a primary would get further for ever
			reached = at
			since = time.Now()
		}
	}

	// The other site does not ask a peer that only receives for consent, so it could become a second primary.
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

// promoteOnce also succeeds if another move has promoted the directory. After a failure it returns the copy's state.
func (m *Move) promoteOnce(ctx context.Context, name events.DirectoryName) (here side, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	if _, err = m.Here.Promote(ctx, name, false); err != nil {
		here, _ = read(ctx, m.Here, name) // the refusal says more than a failure to read
	}
	if here.primary() && here.open() {
		return here, nil
	}
	return here, err
}

// force promotes without the other site.
func (m *Move) force(ctx context.Context, t *task) error {
	lost := t.expectedLoss()
	recorded, err := m.Here.PromoteReplacing(ctx, t.name, m.siteUUID)
	if t.lost == nil || lost.Known {
		t.lost = lost
	}
	t.unrecorded = err == nil && !recorded
	t.degraded = t.unrecorded && t.here.WhenAway == events.AwayWait
	if t.degraded {
		// Without the record of a fail-over, a synchronous primary would wait for the lost site instead of degrading.
		return api.JournalSet.Do(ctx, m.Here, api.JournalSetRequest{DirectoryName: t.name, WhenAway: events.AwayDegrade})
	}
	return err
}

// overrule makes the other site take this site's history. The promotion comes first, so that a killed move leaves a
// primary.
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
	return api.MirrorResync.Do(ctx, p.peer.client, api.Resync{DirectoryName: name, KeepRefused: true})
}

// givenUp returns what the site that a step resyncs has written since the histories diverged.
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
