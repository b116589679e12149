package state

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// SynchronousWith returns the synchronous mode of a directory of the pool after the requested change.
func (p *Pool) SynchronousWith(d *Directory, r api.JournalSetRequest) (events.WhenAway, error) {
	was := d.Journal.Synchronous
	switch {
	case r.Synchronous != nil && !*r.Synchronous:
		return "", nil
	case was != "":
		return cmp.Or(r.WhenAway, was), nil
	case r.Synchronous != nil:
		return cmp.Or(r.WhenAway, events.AwayWait), p.checkCanConfirm(d)
	case r.WhenAway != "":
		return "", fault.New(fault.Usage, "the directory %s is not synchronous: give --synchronous with --when-away", d.Name)
	}
	return "", nil
}

// checkCanConfirm returns an error if no other site could confirm the flushes of a directory of the pool.
func (p *Pool) checkCanConfirm(d *Directory) error {
	pool := d.Name.Pool
	if d.IsDrill() {
		return fault.New(fault.Usage, "the directory %s is a drill, which is never mirrored: it cannot be synchronous", d.Name)
	}
	for _, peer := range p.Peers {
		switch {
		case peer.SameSite, peer.Direction == events.ReceiveOnly:
		case !p.Mirroring:
			return fault.New(fault.NotReady, "%s cannot be synchronous while mirroring of its pool is off: turn it on (%s)", d.Name, hints.Command("mirror", "enable", pool))
		default:
			return nil
		}
	}
	return fault.New(fault.NotReady, "%s cannot be synchronous, because no other site may follow the pool %q from here: add a peer first (%s)",
		d.Name, pool, hints.Command("mirror", "peer", "create-token", pool))
}
