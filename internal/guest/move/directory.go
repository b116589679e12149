package move

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// closeWait is how long a gateway may take to close an image after its qemu has.
const closeWait = 5 * time.Second

// directory is a guest's directory. It need not exist yet.
type directory struct {
	site guest.Site
	name events.DirectoryName
}

func (d directory) host() api.Target { return d.site.Host(d.name) }

func (d directory) policy() api.Target { return d.site.Limit(d.site.Client) }

func (d directory) images(ctx context.Context) ([]api.Image, error) {
	return api.ImageList.Call(ctx, d.host(), api.Nothing{})
}

// ensure creates the directory, if it is missing, and refuses a replica.
func (d directory) ensure(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, d.site.Timeout)
	defer cancel()
	_, err := d.site.Client.ResolveOrCreate(ctx, d.name)
	if fault.CodeOf(err) == fault.NotFound {
		if err := createFirstPool(ctx, d.policy(), d.name.Pool); err != nil {
			return err
		}
		_, err = d.site.Client.ResolveOrCreate(ctx, d.name)
	}
	if err != nil {
		return err
	}
	status, err := api.DirectoryStatus.Call(ctx, d.host(), api.Nothing{})
	if err == nil && (status.Role != events.Master || status.Replaced != nil) {
		return fault.New(fault.NotPrimary, "%s is not primary at this site: use the primary's site, or another directory", d.name)
	}
	return err
}

// createFirstPool creates a pool at a site that has no pool yet. If the site has only other pools, it fails instead:
// the name is then more likely mistyped, and nothing would mirror a new pool.
func createFirstPool(ctx context.Context, site api.Target, pool string) error {
	pools, err := api.PoolList.Call(ctx, site, api.Nothing{})
	names := lists.Map(pools, func(p api.Pool) string { return p.Pool })
	if len(names) > 0 && !slices.Contains(names, pool) {
		return fault.New(fault.NotFound, "this site has no pool %s, but %s: correct the name, or run `%s`",
			pool, strings.Join(names, ", "), hints.Command("pool", "create", pool))
	}
	if err == nil {
		err = fault.Ignore(fault.Exists, api.PoolCreate.Do(ctx, site, api.Pool{Pool: pool}))
	}
	if err != nil {
		return fault.New(fault.CodeOf(err), "create the pool %s: %w", pool, err)
	}
	return nil
}

// lacksReplica reports whether it is known that no other site follows the directory.
func (d directory) lacksReplica(ctx context.Context) bool {
	status, err := api.DirectoryStatus.Call(ctx, d.host(), api.Nothing{})
	return err == nil && !slices.ContainsFunc(status.Followers, func(f api.Follower) bool { return f.Role == events.Slave })
}

// room returns how many bytes the copy of a guest's disk may take at the node that owns the directory. It subtracts the
// node's reserve of free space twice, to leave as much again for the guests that already run.
func (d directory) room(ctx context.Context) (uint64, error) {
	status, err := api.DirectoryStatus.Call(ctx, d.host(), api.Nothing{})
	if err != nil || status.FullDisk != "" {
		return 0, err
	}
	report, err := api.HostReport.At(status.Node, events.ServiceJournal).Call(ctx, d.policy(), api.ReportRequest{Unusual: true})
	if err != nil || report.Disk == nil { // no limit is known
		return math.MaxUint64, err
	}
	free, reserved := report.Disk.FreeBytes, 2*report.Disk.ReserveBytes
	return free - min(free, reserved), nil
}

// awaitFollowers waits, for up to the site's timeout, until the directory's replicas have all that has been written so
// far. It returns the number of replicas that still lag.
func (d directory) awaitFollowers(ctx context.Context) (lagging int, _ error) {
	var end events.Position // the journal's end at the first look
	deadline := time.Now().Add(d.site.Timeout)
	for {
		status, err := api.DirectoryStatus.Call(ctx, d.host(), api.Nothing{})
		if end == 0 {
			end = status.Safe.Position
		}
		lagging := slices.DeleteFunc(status.Followers, func(f api.Follower) bool { return f.Role != events.Slave || f.Position >= end })
		if err != nil || len(lagging) == 0 {
			return len(lagging), err
		}
		if time.Now().After(deadline) || !wait.Sleep(ctx, admin.RetryDelay) {
			return len(lagging), nil
		}
	}
}

// discardImage removes the image that an abandoned move has created as a disk's copy. It keeps the image if the name
// now belongs to another image, or if the guest's record lists it as a disk.
func (m *mover) discardImage(ctx context.Context, i *intent) error {
	name, err := events.ParseImage(i.Copy)
	if err != nil {
		return err
	}
	dir := directory{site: m.Site, name: name.DirectoryName}
	image, err := api.ImageInfo.Call(ctx, dir.host(), api.ImageRequest{Image: name.Image})
	if err != nil {
		return fault.Ignore(fault.NotFound, err)
	}
	stored, err := m.Site.Read(ctx, dir.name)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	if !i.made(image, stored) {
		return nil
	}

	// The image is busy until the gateway has closed it.
	deadline := time.Now().Add(closeWait)
	for {
		err := api.ImageRemove.Do(ctx, dir.host(), api.ImageRequest{Image: image.UUID})
		if fault.CodeOf(err) != fault.Busy {
			return err
		}
		if time.Now().After(deadline) || !wait.Sleep(ctx, admin.RetryDelay) {
			m.warnf("the incomplete copy %s remains, and you can remove it: %v", name, err)
			return nil
		}
	}
}

// made reports whether an image was created by the move that i describes, and is not a disk in the guest's record, so
// that it may be removed. The check is needed because i may be outdated: it is stored in the domain's XML, and returns
// if an old dump of that XML is defined again.
func (i *intent) made(image api.Image, stored record.Record) bool {
	inUse := slices.ContainsFunc(stored.Disks, func(d record.Disk) bool { return d.Image == image.Image })
	// A command that was killed before it had saved the image's UUID has not written to that image either.
	isCopy := image.UUID == i.UUID || (i.UUID == "" && image.Objects == 0)
	return isCopy && !inUse
}
