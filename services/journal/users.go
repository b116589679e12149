package journal

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/host/guests"
	"tidemark/internal/proto/api"
)

// usersMax bounds the users that a directory names.
const usersMax = 8

// users returns the names of at most usersMax guests, clients and gateways that can write to the directory at this
// site. A disconnected gateway does not count, because after a fail-over it uses the other site. A running guest counts
// only if some client or gateway can write here, because the guest's hypervisor may report it to both sites.
func (od *openDirectory) users() (names []string) {
	if od.servesReplaced.Load() || !od.assembled.Load() {
		return nil
	}
	for _, key := range od.res.sessions.Keys() {
		if key.Client != "" && !key.ReadOnly {
			names = append(names, "client "+key.Client)
		}
	}
	mayWrite := func(o api.OpenImage) bool { return o.Mode != events.Reading.String() && o.Image != api.GuestImage }
	for _, c := range od.clientServer.List() {
		present := c.State == api.ClientConnected || c.State == api.ClientRecovering
		if present && slices.ContainsFunc(c.Open, mayWrite) {
			names = append(names, "gateway "+c.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}

	slices.Sort(names)
	for _, r := range od.Dir.Guests.Status(guests.Stored{}, events.Master, time.Now()).Reports {
		if !r.Relayed && !r.Stopped && r.Domain != "" {
			names = slices.Insert(names, 0, "guest "+r.Domain)
		}
	}
	names = slices.Compact(names)
	return names[:min(len(names), usersMax)]
}
