package guest

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

// listConcurrency bounds the directories that [Site.List] reads at once.
const listConcurrency = 8

// Summary describes a guest.
type Summary struct {
	Directory   string        `json:"directory"`
	Primary     bool          `json:"primary"`
	Name        string        `json:"domain"`
	UUID        string        `json:"uuid"`
	Phase       record.Phase  `json:"phase"`
	Host        string        `json:"host"` // that may run it; empty if none may
	Stored      time.Time     `json:"stored,omitzero"`
	Unprotected []string      `json:"unprotected_disks,omitempty"`
	Skipped     []record.Skip `json:"skipped_disks,omitempty"`
	// Left is set if the domain no longer uses the directory. Phase is still that of the record.
	Left api.Departure `json:"left,omitempty"`
	// Exposed is set while a restart of its gateway would give the running guest I/O errors.
	Exposed bool `json:"exposed,omitempty"`
	// State is that at the host of [Host.Annotate]. It is empty if that host does not have the guest.
	State hypervisor.State `json:"state,omitempty"`
	Error prose.Text       `json:"error,omitempty"`

	name events.DirectoryName
}

// List returns the site's guests, and the directories that it could not search for one.
func (s Site) List(ctx context.Context) ([]Summary, error) {
	limited, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	dirs, err := s.Client.ListDirectories(limited, api.PoolFilter{})
	if err != nil {
		return nil, err
	}
	dirs = slices.DeleteFunc(dirs, func(d api.Directory) bool { return d.Ended != nil }) // their guests were removed

	all := make([]Summary, len(dirs))
	var group errgroup.Group
	group.SetLimit(listConcurrency)
	for i, d := range dirs {
		group.Go(func() error {
			name := events.DirectoryName{Pool: d.Pool, Path: d.Path}
			r, err := s.Read(ctx, name)
			all[i] = Summary{
				Directory: name.String(), Primary: d.Role == events.Master,
				Name: r.Name, UUID: r.UUID, Phase: r.Phase, Stored: r.Stored, name: name,
			}
			if r.Phase != record.Released {
				all[i].Unprotected = r.Unprotected()
				all[i].Skipped = r.Skipped
			}
			if r.Phase == record.Protected {
				all[i].addReports(ctx, directory{Directory: d, site: s})
			}
			// A record that names another directory was copied from there, as by a clone. Its permit is for the original
			// guest.
			if r.Permit.Token != "" && r.Directory == name.String() {
				all[i].Host = r.Permit.Host
			}
			if fault.Ignore(fault.NotFound, err) != nil {
				all[i].Error = prose.Of(err)
			}
			return ctx.Err()
		})
	}
	err = group.Wait()
	hasNoGuest := func(g Summary) bool { return g.Name == "" && g.Error == "" }
	return slices.DeleteFunc(all, hasNoGuest), err
}

// addReports adds what the guest's host has told the site.
func (g *Summary) addReports(ctx context.Context, dir directory) {
	status, err := api.DirectoryStatus.Call(ctx, dir, api.Nothing{})
	if err != nil {
		g.Error = prose.Of(err)
	}
	g.Exposed = slices.ContainsFunc(status.Guest.Reports, func(r api.GuestReport) bool { return r.Exposed })
	g.Left = status.Guest.Left
	if len(g.Unprotected) == 0 && status.Guest.Unprotected != "" {
		g.Unprotected = strings.Split(status.Guest.Unprotected, ", ")
	}
}

// Annotate adds what the host knows of its guests: their state, whether a restart of the gateway would give them I/O
// errors (Exposed), and unprotected disks that their records do not list yet.
func (h Host) Annotate(ctx context.Context, guests []Summary) error {
	domains, err := h.domains(ctx)
	for _, d := range domains {
		i := slices.IndexFunc(guests, func(g Summary) bool { return g.UUID == d.UUID && g.Directory == d.label().Directory })
		if i < 0 || d.label().Backup != "" {
			continue
		}
		guests[i].State = d.state
		if !d.state.Active() { // its definition may be outdated
			continue
		}
		live, err := describe(ctx, d.handle, hypervisor.Live)
		if err != nil {
			return err
		}
		guests[i].Exposed = live.exposed()
		guests[i].Unprotected = d.unprotectedDisks(live)
	}
	return err
}
