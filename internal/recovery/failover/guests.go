package failover

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/admin"
)

// guests is what a move knows of a caller that stops guests between [Move.CatchUp] and [Move.Run].
type guests struct {
	toStop   []events.DirectoryName
	caughtUp bool
	staying  map[events.DirectoryName]string // with the reason
	needs    func(context.Context, events.DirectoryName) bool
}

// checkGateways returns the zero decision if no gateway prevents the switch of a directory to this site.
//
// If the caller (a recovery plan) stops the directory's guests, their gateways need not come to this site. So during
// the catch-up such a gateway is no obstacle. After the catch-up, the guests are stopped, but the other site needs a
// moment to learn that their images are closed. A gateway that it still reports then makes the move wait.
func (g guests) checkGateways(p *pair) decision {
	d := checkGateways(p)
	switch {
	case d.step == "" || !slices.Contains(g.toStop, p.name):
		return d
	case g.caughtUp:
		return because(Wait, "%s", d.why)
	}
	return decision{}
}

// WillStop names the directories whose guests the caller is going to stop. Call it before [Move.Check].
func (m *Move) WillStop(names []events.DirectoryName) { m.guests.toStop = names }

// WillStart tells the move how to find out whether the caller would start a guest of a directory. The move does not skip
// such a directory because another site has removed it. Call it before [Move.Check].
func (m *Move) WillStart(needs func(context.Context, events.DirectoryName) bool) {
	m.guests.needs = needs
}

// CatchUp prepares all directories for the switch to this site, but switches none. Guests that the caller stops
// afterwards are therefore down only briefly. The report is filled in only together with an error, which ends the move.
func (m *Move) CatchUp(ctx context.Context) (Report, error) {
	if err := m.rounds(ctx, (*task).prepared); err != nil {
		return m.finish(ctx, err)
	}
	m.guests.caughtUp = true
	m.switching = true
	return Report{}, nil
}

// Leave takes a directory out of the move, so that it stays primary at the other site. why is the reason for the
// report. It does nothing if the directory is already primary here or is skipped.
func (m *Move) Leave(name events.DirectoryName, why string) {
	t := m.byPath[name.Path]
	if t == nil || t.step == Done || t.step == Skip {
		return
	}
	if m.guests.staying == nil {
		m.guests.staying = map[events.DirectoryName]string{}
	}
	m.guests.staying[name] = why
	t.decision = m.decide(t.pair)
	t.wasReady = false
	t.moves = false
}

// Primary returns the site at which the move last saw a directory as primary, and its name there. The client is nil if
// there is no such site, or no access to it.
func (m *Move) Primary(name events.DirectoryName) (*admin.Client, events.DirectoryName) {
	t := m.byPath[name.Path]
	switch {
	case t == nil:
	case t.step == Done || t.step == Overrule:
		return m.Here, name
	case t.there.primary():
		return t.peer.client, t.peer.nameOf(name)
	}
	return nil, name
}

// GuestStarted removes from the report all mention of a directory's gateways, because the caller has started the
// directory's guest at this site. The report would otherwise advise the operator to start the guests of gateways that
// have not come here, which would start this guest a second time.
func (r *Report) GuestStarted(directory string) {
	for i, d := range r.Directories {
		if d.Directory == directory {
			r.Directories[i].Gateways = nil
		}
	}
	left := Remarks{}
	for _, remark := range r.Left {
		// The remarks about gateways are those that advise `client list`.
		if len(remark.Lines) > 0 && remark.Lines[0].Runs("client list") {
			remark.Names = slices.DeleteFunc(remark.Names, func(name string) bool { return name == directory })
			if len(remark.Names) == 0 {
				continue
			}
		}
		left = append(left, remark)
	}
	r.Left = left
}
