package plan

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/recovery/failover"
)

const (
	// forcedStopTimeout limits the stop of one guest by force, at a host that still answers pings.
	forcedStopTimeout = 2 * time.Minute
	// stopsMax bounds the guests that shut down at once.
	stopsMax = 32
)

// toStop returns the libvirt domains of a guest that the move must stop. A domain at another site is included even if
// it is off, because it still has to give up its permit. A domain at this site is included only if it is running and
// cannot keep running through the move.
func (m *Move) toStop(g *member) []instance {
	if !g.isGuest() || outcomeOf(m.intended.Report, g).Result == failover.Refused {
		return nil
	}
	// The guest may keep running here if its directory is already primary here, or in a forced move without a restore.
	staysHere := g.arrived || (m.Force && !m.goesBack())
	return slices.DeleteFunc(slices.Clone(g.instances), func(i instance) bool { return i.host.here && (staysHere || !i.Active) })
}

func (m *Move) mustStop(g *member) bool {
	return slices.ContainsFunc(m.toStop(g), func(i instance) bool { return i.Active })
}

// stopAll stops the guests that are to move, group by group, beginning with the plan's last group. If a guest does not
// stop, its directory stays at the other site.
//
// A forced move instead cuts the power of all guests at once, and goes on regardless. It returns the guests that may
// still run at the other site.
func (m *Move) stopAll(ctx context.Context) (possiblyRunning []string) {
	guests := m.names(func(g *member) bool { return len(m.toStop(g)) > 0 })
	groups := m.Plan.Order(guests)
	if m.Force {
		groups = []Group{{Guests: guests}}
	}
	for _, group := range slices.Backward(groups) {
		if ctx.Err() == nil {
			each(lists.Map(group.Guests, m.member), stopsMax, func(g *member) { m.stop(ctx, g) })
		}
	}

	anyHostSilent := slices.ContainsFunc(m.hosts, func(h *host) bool { return !h.here && h.err != nil })
	for _, g := range m.members {
		// A guest that was not found running may still run at a hypervisor that the move has not seen. That is possible if
		// one does not answer, or if none at another site has the guest's domain.
		unseen := g.isGuest() && !m.mustStop(g) && (anyHostSilent || !g.seenAway())
		failed := m.stops[g] != nil
		switch {
		case m.Force && (failed || unseen):
			possiblyRunning = append(possiblyRunning, g.name.String())
			m.leave(g, "POSSIBLY RUNNING at the other site too: make sure that they are off there")
		case failed:
			m.directories.Leave(g.name, "its guest has not stopped")
		}
	}
	return possiblyRunning
}

// stop stops all domains that a guest has to leave, and records the outcome in m.stops.
func (m *Move) stop(ctx context.Context, g *member) {
	if m.Force {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, forcedStopTimeout)
		defer cancel()
	}
	err := m.Log.Do("stop", g.name.String(), func() (err error) {
		for _, i := range m.toStop(g) {
			err = errors.Join(err, m.stopAt(ctx, g, i))
		}
		return err
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stops[g] = err
}

// stopAt stops one libvirt domain of a guest. If the domain does not shut down in time and the plan allows it, its
// power is cut.
func (m *Move) stopAt(ctx context.Context, g *member, i instance) error {
	name, err := admin.ParseDirectory(i.Directory)
	if err != nil {
		return err
	}
	at := location{g.source.site, name}
	// A domain that is off although the guest has since run here is out of date. Abandon stops it without writing its
	// state to any site.
	leftByEarlierMove := !i.Active && g.hasRunHere()
	err = i.host.stop(ctx, at, guest.StopOptions{Timeout: m.Plan.StopTimeout, Abandon: m.Force || leftByEarlierMove})
	if !errors.Is(err, guest.ErrStillRunning) || !m.Plan.PowerOff {
		return err
	}
	m.leave(g, "powered off, because a shutdown took longer than "+m.Plan.StopTimeout.String())
	return i.host.stop(ctx, at, guest.StopOptions{Destroy: true})
}

// closeDisks tells the gateways that a guest will not reconnect, if a forced move has cut that guest's power. A qemu
// that has lost its site cannot close its disks, and has to be killed. Its gateway would then keep the disks open for
// minutes, at this site too, which would prevent the guest's start.
func (m *Move) closeDisks(ctx context.Context, g *member) {
	stopErr, toldToStop := m.stops[g]
	powerWasCut := m.Force && toldToStop && stopErr == nil && m.mustStop(g)
	if powerWasCut && !g.hasRunHere() {
		// An error is ignored. If the disks stay open, the guest's start, which follows, runs into that.
		_ = m.Log.Do("close the disks", g.name.String(), func() error { return m.storage.clear(ctx, g.name, g.record) })
	}
}

// returnAll handles the guests whose directories have not moved, in the plan's order. If the move has stopped such a
// guest, it is started again at the hypervisor where it ran. It returns a result for each guest.
func (m *Move) returnAll(ctx context.Context, guests []string, r failover.Report) (results []Result) {
	for _, group := range m.Plan.Order(guests) {
		for _, name := range group.Guests {
			g := m.member(name)
			reason := cmp.Or(outcomeOf(r, g).Reason, "its directory has not moved")
			result := Result{Guest: name, Group: group.Name, State: Stayed, Detail: reason}
			if err := m.stops[g]; err != nil {
				result.Detail = prose.Of(err)
			}
			// active shows where the guest ran before the move stopped it.
			if active := g.active(); len(active) == 0 {
				result.State = Down
			} else if err := m.restart(ctx, g, active[0].host); err != nil {
				result.State = Down
				result.Detail += prose.Sprintf("; not started again: %s", err)
			} else {
				result.Domain = active[0].Domain
				result.Hypervisor = active[0].host.uri
			}
			if result.State == Down && !m.wasLeftOff(g) {
				m.leave(g, "DOWN: repeat this command, or run it at the other site to start them there")
			}
			results = append(results, result)
		}
	}
	return results
}

// wasLeftOff reports whether a guest is off at its host and still has its permit, so that neither this move nor an
// earlier one has stopped it.
func (m *Move) wasLeftOff(g *member) bool {
	if _, toldToStop := m.stops[g]; toldToStop || m.Force {
		return false
	}
	return g.seenAway() && g.record.Permit.Token != ""
}

// restart starts a guest again at the host where it ran. It does nothing if the move has not stopped the guest.
func (m *Move) restart(ctx context.Context, g *member, h *host) error {
	stopErr, told := m.stops[g]
	at, reached := m.primaryOf(g)
	switch {
	case !told, errors.Is(stopErr, guest.ErrStillRunning):
		return nil
	case !reached:
		return errors.New("no context reaches its primary")
	}
	return m.Log.Do("start again where it ran", g.name.String(), func() error {
		_, _, err := h.start(ctx, at, guest.StartOptions{})
		return err
	})
}
