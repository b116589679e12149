package world

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"tidemark/e2e/sim/network"
	"tidemark/internal/base/lists"
)

// faults are those in effect. Beginning one twice, or ending one that has not begun, does nothing. So any step can be
// left out of a scenario.
type faults struct {
	active      map[string]func() error // what ends each
	changed     time.Time
	clocksMoved bool
	wrongClocks []*WrongClock
	disksFilled bool
	objectsLost bool
}

func (w *World) begin(fault string, end func() error) {
	w.faults.active[fault], w.faults.changed = end, w.Now()
}

func (w *World) end(fault string) error {
	end := w.faults.active[fault]
	if end == nil {
		return nil
	}
	delete(w.faults.active, fault)
	w.faults.changed = w.Now()
	return end()
}

// EndFaults ends all faults.
func (w *World) EndFaults() (err error) {
	for _, fault := range slices.Sorted(maps.Keys(w.faults.active)) {
		err = errors.Join(err, w.end(fault))
	}
	return err
}

// UnchangedSince reports whether no fault has begun or ended since a time.
func (w *World) UnchangedSince(t time.Time) bool { return !w.faults.changed.After(t) }

// HealthySince reports whether there has been no fault since a time.
func (w *World) HealthySince(t time.Time) bool {
	return len(w.faults.active) == 0 && w.UnchangedSince(t)
}

// ClocksMoved reports whether any clock has ever been wrong.
func (w *World) ClocksMoved() bool { return w.faults.clocksMoved }

// WrongClock is a period, in true time, in which the clock of a node was wrong. To is zero while it still is.
type WrongClock struct {
	From, To time.Time
	Offset   time.Duration
}

// WrongClocks returns all such periods.
func (w *World) WrongClocks() []*WrongClock { return w.faults.wrongClocks }

// Slowed reports whether a host is frozen, or its syncs or one of its links take long.
func (w *World) Slowed(h *Host) bool {
	return h.frozen || len(h.badLinks) > 0 || h.Disk.Syncs.Delay > 0
}

// Hindered reports whether a host is slowed, or cannot write to its disk.
func (w *World) Hindered(h *Host) bool { return w.Slowed(h) || w.cannotWrite(h) }

func (w *World) cannotWrite(h *Host) bool {
	return h.Disk.Syncs.Fail || w.faults.active["full "+h.Name] != nil
}

// DisksFilled reports whether any disk has ever been filled.
func (w *World) DisksFilled() bool { return w.faults.disksFilled }

// Kill ends a host's service with SIGKILL, until [World.Start].
func (w *World) Kill(h *Host) error { return w.takeDown(h, (*Process).Kill) }

// Stop ends a host's service with SIGTERM, until [World.Start]. In a healthy world, the service must exit with 0.
func (w *World) Stop(h *Host) error {
	p, healthy := h.service, h.Up() && w.HealthySince(w.Now().Add(-stopTimeout))
	if err := w.takeDown(h, (*Process).Stop); err != nil || !healthy {
		return err
	}
	return p.Err()
}

func (w *World) takeDown(h *Host, end func(*Process)) error {
	if p := h.service; p != nil {
		h.service = nil
		w.begin("down "+h.Name, func() error { w.start(h); return nil })
		end(p)
	}
	return w.Thaw(h)
}

// Start starts a host's service. It does not wait until that is ready, because that may need other hosts.
func (w *World) Start(h *Host) error { return w.end("down " + h.Name) }

// Freeze stops a host's service with SIGSTOP, until [World.Thaw].
func (w *World) Freeze(h *Host) error {
	if p := h.service; p != nil {
		h.frozen = true
		p.kernel.Freeze()
		w.begin("frozen "+h.Name, func() error {
			h.frozen, h.steadySince = false, w.Now()
			p.kernel.Thaw()
			return nil
		})
	}
	return nil
}

// Thaw continues a frozen service.
func (w *World) Thaw(h *Host) error { return w.end("frozen " + h.Name) }

// Fill leaves only so many bytes of a host's disk free, until [World.Free].
func (w *World) Fill(h *Host, free uint64) error {
	if err := w.Mount(h); err != nil {
		return err
	}
	w.faults.disksFilled = true
	w.begin("full "+h.Name, func() error {
		h.steadySince = w.Now()
		return h.Disk.Free()
	})
	return h.Disk.Fill(free)
}

// Free gives a full disk its space back.
func (w *World) Free(h *Host) error { return w.end("full " + h.Name) }

// Unmount takes a host's disk away, until [World.Mount].
func (w *World) Unmount(h *Host) error {
	if err := errors.Join(w.Mount(h), w.Free(h)); err != nil {
		return err
	}
	w.begin("unmounted "+h.Name, h.Disk.Show)
	return h.Disk.Hide()
}

// Mount brings a disk back.
func (w *World) Mount(h *Host) error { return w.end("unmounted " + h.Name) }

// SetLink changes the link between two hosts.
func (w *World) SetLink(a, b *Host, to network.Link) error {
	fault := "link " + min(a.Name, b.Name) + " " + max(a.Name, b.Name)
	if to == (network.Link{}) {
		return w.end(fault)
	}
	w.network.SetLink(a.address, b.address, to)
	a.badLinks[b], b.badLinks[a] = true, true
	w.begin(fault, func() error {
		delete(a.badLinks, b)
		delete(b.badLinks, a)
		w.network.SetLink(a.address, b.address, network.Link{})
		return nil
	})
	return nil
}

// NewLine returns a line that has some hosts at one end.
func NewLine(near []*Host, rate uint64) *network.Line {
	return &network.Line{Rate: float64(rate), Near: lists.Map(near, func(h *Host) netip.Addr { return h.address })}
}

// ResetLink breaks the connections between two hosts. New ones work.
func (w *World) ResetLink(a, b *Host) error {
	w.network.Reset(a.address, b.address)
	w.faults.changed = w.Now()
	return nil
}

// RunningNodes returns the nodes that run, the best connected first. One that is cut off answers with its last state.
func (s *Site) RunningNodes() []*Host {
	nodes := slices.DeleteFunc(slices.Clone(s.Nodes), func(h *Host) bool { return !h.Up() })
	slices.SortStableFunc(nodes, func(a, b *Host) int { return len(a.badLinks) - len(b.badLinks) })
	return nodes
}

// Isolates reports whether a node has no good link to another node of the site.
func (s *Site) Isolates(node *Host) bool {
	return !slices.ContainsFunc(s.Nodes, func(other *Host) bool { return other != node && !node.badLinks[other] })
}

// ReachesAll reports whether a node has a good link to every other node of the site.
func (s *Site) ReachesAll(node *Host) bool {
	return !slices.ContainsFunc(s.Nodes, func(other *Host) bool { return node.badLinks[other] })
}

// SetClock steps a host's wall clock to the true time plus an offset.
func (w *World) SetClock(h *Host, offset time.Duration) error {
	if err := w.end("clock " + h.Name); err != nil || offset == 0 {
		return err
	}
	h.machine.Clock.Move(offset)
	h.clockOffset = offset
	w.faults.clocksMoved = true
	wrong := &WrongClock{From: w.Now(), Offset: offset}
	if h.serviceArgs != nil && !h.IsGateway() {
		w.faults.wrongClocks = append(w.faults.wrongClocks, wrong)
	}
	w.begin("clock "+h.Name, func() error {
		h.machine.Clock.Move(-offset)
		h.clockOffset = 0
		wrong.To = w.Now()
		return nil
	})
	return nil
}

// Skip stops all services, moves all clocks forward, and starts the services again.
func (w *World) Skip(d time.Duration) (err error) {
	running := slices.DeleteFunc(slices.Clone(w.Hosts), func(h *Host) bool { return h.service == nil })
	for _, h := range slices.Backward(running) { // gateways first
		err = errors.Join(err, w.Stop(h))
	}
	w.skipped += d
	w.outside.Clock.Move(d)
	for _, h := range w.Hosts {
		h.machine.Clock.Move(d)
	}
	for _, h := range running {
		err = errors.Join(err, w.Start(h))
	}
	return err
}
