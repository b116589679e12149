package plan

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/guest"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

// location is a directory at one site.
type location struct {
	site guest.Site
	name events.DirectoryName
}

// storage is what a plan needs of Tidemark's sites, besides the move of the directories.
type storage interface {
	outline(ctx context.Context, scope admin.Scope) (outline, error)
	read(ctx context.Context, at location) (record.Record, error)
	users(ctx context.Context, at location, r record.Record) (guest.Use, error)
	// clear ends the gateways' wait for a guest.
	clear(ctx context.Context, name events.DirectoryName, r record.Record) error
	find(ctx context.Context, d api.Directory, at api.PointInTime) (moment, error)
	// restore returns the mark that keeps the newer state.
	restore(ctx context.Context, d api.Directory, at api.PointInTime, evict bool) (mark string, err error)
}

// outline is what this site has of a scope.
type outline struct {
	site   string
	peers  []api.Peer
	copies map[events.DirectoryName]localCopy
	ended  []string // the replicas whose directories their primaries have removed
}

// localCopy is this site's copy of a directory.
type localCopy struct {
	api.Directory
	status api.Status // zero unless its host has answered
	age    time.Duration
}

// primary reports whether the copy needs no move.
func (c localCopy) primary() bool { return c.Role == events.Master && c.status.Replaced == nil }

// isCalled reports whether written is the name of a directory, either at this site or in the paired pool of a peer.
func (o outline) isCalled(name events.DirectoryName, written string) bool {
	return written == name.String() || slices.ContainsFunc(o.peers, func(p api.Peer) bool {
		return written == events.DirectoryName{Pool: cmp.Or(p.RemotePool, name.Pool), Path: name.Path}.String()
	})
}

// liveStorage sends requests to this site, or to that of a location.
type liveStorage struct{ guest.Site }

// outline returns this site's name, its peers, and its copies of the directories in a scope, with their statuses. Drill
// clones are left out, and ended replicas are listed only by name.
func (s liveStorage) outline(ctx context.Context, scope admin.Scope) (outline, error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	site, err := api.SiteInfo.Call(ctx, s.Client, api.Nothing{})
	if err != nil {
		return outline{}, err
	}
	o := outline{site: site.Name, copies: map[events.DirectoryName]localCopy{}}
	if o.peers, err = api.PeerList.Call(ctx, s.Client, api.Pool{Pool: scope.Pool}); err != nil {
		return o, err
	}

	all, err := s.Client.ListDirectories(ctx, api.PoolFilter{Pool: scope.Pool})
	all = slices.DeleteFunc(all, func(d api.Directory) bool { return !scope.Has(nameOf(d)) || d.DrillSince != 0 })
	for _, d := range all {
		if d.Ended != nil {
			o.ended = append(o.ended, d.Name)
		}
	}
	all = slices.DeleteFunc(all, func(d api.Directory) bool { return d.Ended != nil })
	for _, d := range all {
		o.copies[nameOf(d)] = localCopy{Directory: d}
	}
	for _, a := range admin.CallHosts(ctx, s.Client, all, api.DirectoryStatus) {
		if a.Err == nil {
			o.copies[nameOf(a.Directory)] = localCopy{Directory: a.Directory, status: a.Reply, age: admin.DataAge(a.Reply, time.Now())}
		}
	}
	return o, err
}

func nameOf(d api.Directory) events.DirectoryName {
	return events.DirectoryName{Pool: d.Pool, Path: d.Path}
}

func (liveStorage) read(ctx context.Context, at location) (record.Record, error) {
	r, err := at.site.Read(ctx, at.name)
	r.Firmware = record.Firmware{} // the firmware can be large, and the records of all guests stay in memory
	return r, err
}

func (liveStorage) users(ctx context.Context, at location, r record.Record) (guest.Use, error) {
	return at.site.Users(ctx, at.name, r)
}

// clear tells the gateways to stop keeping a guest's disks open for a qemu process that will not reconnect. r is the
// guest's record, which lists the disks.
func (s liveStorage) clear(ctx context.Context, name events.DirectoryName, r record.Record) (err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	for _, disk := range r.Disks {
		if disk.Image != "" {
			clearErr := api.ClientClearImage.Do(ctx, s.Client.HostOf(name), api.ImageRequest{Image: disk.Image})
			err = cmp.Or(err, clearErr) // the other disks are cleared all the same
		}
	}
	return err
}
