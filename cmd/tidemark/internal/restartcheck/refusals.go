// Package restartcheck predicts which connections this host's systemd units would refuse after a restart. A process checks
// a client's user only when it connects, so a client of an earlier version, or of earlier settings, is cut off by the restart.
//
// units.go asks systemd how it would start each unit, processes.go reads /proc, and this file decides.
package restartcheck

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/base/sockpeer"
)

// Listener is a TCP listener that a unit would open.
type Listener struct {
	Protocol string
	Address  string // HOST:PORT
	Users    localusers.Rule
	WayIn    string // what an operator can do for a client that it refuses
}

// Refusal is a connection that would be refused, or else the reason why a unit would not start.
type Refusal struct {
	Unit string `json:"unit"`
	// ServedBy is the unit whose process has the connection. It differs from Unit for a gateway in its site's process.
	ServedBy string `json:"served_by,omitempty"`
	Listener string `json:"listener,omitempty"`
	User     string `json:"user,omitempty"`
	Process  string `json:"process,omitempty"`
	WayIn    string `json:"way_in,omitempty"`
	Error    string `json:"error,omitempty"`
}

// running is a unit with its connections, and with what its next start would lead to.
type running struct {
	name        string
	user        uint32
	connections []sockpeer.Connection
	listeners   []Listener
	startErr    error
}

// Find examines the running units of Tidemark, which needs root. listenersOf returns the listeners that a start would
// open, or why it would fail.
func Find(ctx context.Context, listenersOf func(Start) ([]Listener, error)) ([]Refusal, error) {
	units, err := showUnits(ctx)
	if err != nil {
		return nil, err
	}
	return examine(units, listenersOf)
}

func examine(units []properties, listenersOf func(Start) ([]Listener, error)) ([]Refusal, error) {
	var all []running
	for _, unit := range units {
		p, found, err := readProcess(unit.one("MainPID"))
		if err != nil {
			return nil, err
		}
		if !found {
			continue
		}
		r := running{name: unit.one("Id"), user: p.user, connections: p.connections}
		var start Start
		if start, r.startErr = nextStart(unit, units, p.start); r.startErr == nil {
			r.listeners, r.startErr = listenersOf(start)
		}
		all = append(all, r)
	}
	return decide(all, socketHolders()), nil
}

// decide returns the refusals of the units. holder names the process that has a socket.
func decide(units []running, holder func(inode uint64) string) []Refusal {
	all := []Refusal{}
	for _, unit := range units {
		if unit.startErr != nil {
			all = append(all, Refusal{Unit: unit.name, Error: unit.startErr.Error()})
		}
		for _, c := range unit.connections {
			owner, l, found := listenerAt(c.Local, unit, units)
			if !found || l.admits(c.Peer, owner.user) {
				continue
			}
			r := Refusal{Unit: owner.name, ServedBy: unit.name, Listener: l.Protocol + " " + l.Address, WayIn: l.WayIn}
			if c.Peer == nil {
				r.User = "unknown"
				r.Process = "at " + c.Remote.Addr().String()
			} else {
				r.User = localusers.Describe(c.Peer.User)
				r.Process = cmp.Or(holder(c.Peer.Inode), "unknown")
			}
			if !slices.Contains(all, r) { // a client may have several connections
				all = append(all, r)
			}
		}
	}
	return all
}

// listenerAt returns the listener that has accepted a connection of the unit holder, and the unit whose settings have
// that listener. That is another unit if a gateway runs in its site's process.
func listenerAt(local netip.AddrPort, holder running, units []running) (running, Listener, bool) {
	for _, unit := range append([]running{holder}, units...) {
		for _, l := range unit.listeners {
			if l.accepts(local) {
				return unit, l, true
			}
		}
	}
	return running{}, Listener{}, false
}

// accepts reports whether connections to an address arrive at the listener. A host's name stands for any address.
func (l Listener) accepts(local netip.AddrPort) bool {
	host, port, _ := net.SplitHostPort(l.Address) // checked with the settings
	if number, _ := net.LookupPort("tcp", port); number != int(local.Port()) {
		return false
	}
	ip, err := netip.ParseAddr(host)
	return err != nil || ip.IsUnspecified() || ip.Unmap() == local.Addr()
}

// admits reports whether the listener would serve a client, if its process ran as the user own. peer is nil for a client
// on another machine.
func (l Listener) admits(peer *sockpeer.Socket, own uint32) bool {
	if peer == nil {
		return l.Users.All
	}
	return peer.User == own || l.Users.Admits(peer.User)
}

// Units returns the names of the units whose restart would lead to one of the refusals.
func Units(all []Refusal) []string {
	names := []string{}
	for _, r := range all {
		names = append(names, r.Unit, cmp.Or(r.ServedBy, r.Unit))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
