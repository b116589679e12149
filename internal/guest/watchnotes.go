package guest

import (
	"net/netip"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

const (
	// A site keeps only so much of a report's troubles.
	noteBytesMax, notesMax = 280, 8
	// apartMin is longer than a directory takes to follow its guest.
	apartMin = 20 * time.Second
)

// unprotectedNotes returns the notes that name a host's domains which are neither protected nor excluded. Each of the host's
// reports has them, so that a site hears of them through any guest.
func unprotectedNotes(domains []watched, guests map[string]home) (notes []api.GuestTrouble) {
	var texts []string
	for _, d := range domains {
		if _, isGuest := guests[d.UUID]; isGuest || !d.overlooked() {
			continue
		}
		if n := len(texts) - 1; n >= 0 && len(texts[n])+len(d.Name) < noteBytesMax {
			texts[n] += "/" + d.Name
		} else {
			texts = append(texts, d.Name)
		}
	}
	for _, text := range texts[:min(len(texts), notesMax)] {
		notes = append(notes, api.GuestTrouble{Condition: api.NoteUnprotected, Detail: prose.Plain(text)})
	}
	return notes
}

// isOnThisMachine reports whether a connection leads to a site on the machine of this process.
func isOnThisMachine(nc *nats.Conn) bool {
	ours, _ := netip.ParseAddrPort(nc.LocalAddr())
	theirs, _ := netip.ParseAddrPort(nc.ConnectedAddr())
	return ours.IsValid() && (ours.Addr().IsLoopback() || ours.Addr() == theirs.Addr()) // a shortcut hides only their address
}

// nearRoles has the roles that the sites on this machine have for the guests' directories. It is safe for concurrent use.
type nearRoles struct {
	mu    sync.Mutex
	roles map[nearCopy]nearRole
}

type nearCopy struct{ directory, id string }

type nearRole struct {
	role         events.Role
	since, heard time.Time
}

func (n *nearRoles) note(c nearCopy, role events.Role, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.roles == nil {
		n.roles = map[nearCopy]nearRole{}
	}
	known := n.roles[c]
	if known.role != role {
		known = nearRole{role: role, since: now}
	}
	known.heard = now
	n.roles[c] = known
}

// areReplicas reports whether this machine has had a replica of a directory for some time, and does not have its primary.
func (n *nearRoles) areReplicas(directory string, now time.Time) (found bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c, r := range n.roles {
		switch {
		case now.Sub(r.heard) > rereadInterval:
			delete(n.roles, c)
		case c.directory != directory:
		case r.role == events.Master:
			return false
		default:
			found = found || now.Sub(r.since) > apartMin
		}
	}
	return found
}

// apartTroubles says of a guest that runs at this host that its disks are at another site. That is a condition only if a live move
// has meant them to follow.
func (r *reporter) apartTroubles(s sighting, now time.Time) []api.GuestTrouble {
	if s.RunningSeconds < apartMin.Seconds() || !r.near.areReplicas(s.directory, now) {
		return nil
	}
	if r.census.files.exists((&permits{uuid: s.UUID}).noteFile(followNote)) {
		return []api.GuestTrouble{{Condition: string(condition.GuestApart)}}
	}
	return []api.GuestTrouble{{Condition: api.NoteApart}}
}
