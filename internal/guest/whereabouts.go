package guest

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

// Presence is a protected domain of a host.
type Presence struct {
	Label
	Domain string
	Active bool
	Paused bool
	// Migrating is set while it is paused as the source or the destination of a migration.
	Migrating bool
}

// Guests returns the host's protected domains, except those of drills. It needs no site.
func (h Host) Guests(ctx context.Context) (all []Presence, _ error) {
	domains, err := h.domains(ctx)
	for _, d := range domains {
		if !d.protected() || d.label().Drill {
			continue
		}
		p := Presence{Label: d.label(), Domain: d.Name, Active: d.state.Active(), Paused: d.state == hypervisor.Paused}
		if p.Paused {
			p.Migrating, _ = d.handle.PausedForMigration(ctx) // after an error it counts as paused for another reason
		}
		all = append(all, p)
	}
	return all, err
}

// Use says which clients have a guest's disks open at their primary, and so may be running it.
type Use struct {
	Clients []string
	// Unserved is set if none of them is connected. The requests of a running guest then wait.
	Unserved bool
}

// Users asks the primary of a guest's disks for their [Use].
func (s Site) Users(ctx context.Context, name events.DirectoryName, r record.Record) (Use, error) {
	dir, err := s.find(ctx, name)
	if err != nil {
		return Use{}, err
	}
	u, err := dir.users(ctx, r)
	// A drill's key is not allowed to list sessions. That is no error, because such a key cannot move a guest either.
	return Use{Clients: u.current, Unserved: err == nil && !u.connected}, fault.Ignore(fault.Denied, err)
}
