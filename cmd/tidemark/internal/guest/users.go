package guest

import (
	"cmp"
	"context"
	"slices"

	"tidemark/cmd/tidemark/internal/guest/record"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

// users are the clients that have a guest's disks open, as the gateway of a running guest has.
type users struct {
	// current may be running the guest on this copy, even if they are away now.
	current []string
	// former are away, and last used a primary that a fail-over has replaced. The one that did so last is first.
	former []events.ClientID
}

func (d directory) users(ctx context.Context, r record.Record, except []events.ClientID) (users, error) {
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
	clients = slices.DeleteFunc(clients, func(c api.KnownClient) bool { return slices.Contains(except, c.ID) })
	sessions, err := api.SessionList.Call(ctx, d, api.Nothing{})
	return usersOf(r, r.DirectoryID != d.ID, site.Number, clients, sessions), err
}

// usersOf sorts the clients of a directory. moved is set if the record was stored at another site.
func usersOf(r record.Record, moved bool, site uint16, clients []api.KnownClient, sessions []api.Session) (u users) {
	isDisk := func(image string) bool {
		return slices.ContainsFunc(r.Disks, func(d record.Disk) bool { return d.Image == image })
	}
	slices.SortStableFunc(clients, func(a, b api.KnownClient) int { return cmp.Compare(b.LastCommitted, a.LastCommitted) })
	for _, c := range clients {
		elsewhere := moved
		if c.LastCommitted != 0 {
			elsewhere = c.LastCommitted.Tag().Site() != site
		}
		switch {
		case !slices.ContainsFunc(c.Open, func(o api.OpenImage) bool { return isDisk(o.Image) }):
		case elsewhere && !isConnected(c):
			u.former = append(u.former, c.ID)
		default:
			u.current = append(u.current, c.Name)
		}
	}
	for _, s := range sessions {
		if !s.Gateway && isDisk(s.Image) && !slices.Contains(u.current, s.Client) {
			u.current = append(u.current, s.Client)
		}
	}
	return u
}
