package guest

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

// users are the clients that have a guest's disks open, as the gateway of a running guest has.
type users struct {
	// current may be running the guest on this copy, even if they are away now.
	current []string
	// former are away, and last used a primary that a fail-over has replaced.
	former []events.ClientID
	// writers are the clients of both kinds that write to a disk, or may begin to.
	writers []events.ClientID
	// connected is set if one of the current users is connected.
	connected bool
}

// users asks the site which clients have the disks of a record open.
func (d directory) users(ctx context.Context, r record.Record) (users, error) {
	ctx, cancel := context.WithTimeout(ctx, d.site.Timeout)
	defer cancel()
	site, err := api.SiteInfo.Call(ctx, d.site.Client, api.Nothing{})
	if err != nil {
		return users{}, err
	}
	clients, err := api.ClientList.Call(ctx, d, api.Nothing{})
	if err != nil {
		return users{}, err
	}
	sessions, err := api.SessionList.Call(ctx, d, api.Nothing{})
	return d.usersOf(r, site.Number, clients, sessions), err
}

// usersOf finds the clients and sessions that have the disks of the guest's record open. It sorts them into current
// users, which may be running the guest, and former users, which are disconnected and last wrote at another site. It
// also lists the clients that may write. site is this site's number.
func (d directory) usersOf(r record.Record, site uint16, clients []api.KnownClient, sessions []api.Session) (u users) {
	isDisk := func(name string) bool {
		image, _ := d.image(name) // the site may show it under another of its names
		return slices.ContainsFunc(r.Disks, func(k record.Disk) bool { return k.Image == name || slices.Contains(image.Names, k.Image) })
	}
	opensDisk := func(o api.OpenImage) bool { return isDisk(o.Image) }
	mayWrite := func(o api.OpenImage) bool { return isDisk(o.Image) && o.Mode != events.Reading.String() }

	for _, c := range clients {
		if slices.ContainsFunc(c.Open, mayWrite) {
			u.writers = append(u.writers, c.ID)
		}
		// The client's last commit tells at which site it wrote. If it has none, the record tells where the guest ran.
		elsewhere := r.DirectoryID != d.ID
		if c.LastCommitted != 0 {
			elsewhere = c.LastCommitted.Tag().Site() != site
		}
		switch {
		case !slices.ContainsFunc(c.Open, opensDisk):
		case elsewhere && !isConnected(c):
			u.former = append(u.former, c.ID)
		default:
			u.current = append(u.current, c.Name)
			u.connected = u.connected || isConnected(c)
		}
	}

	for _, s := range sessions {
		if !s.Gateway && isDisk(s.Image) && !slices.Contains(u.current, s.Client) {
			u.current = append(u.current, s.Client)
			u.connected = true
		}
	}
	return u
}
