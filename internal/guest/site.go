package guest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/gateway"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/transfer/imageio"
)

// writeTimeoutMin lets a writer outlast the recovery that follows a forced promotion.
const writeTimeoutMin = time.Minute

// Site is where a command finds guests' directories.
type Site struct {
	Client *admin.Client
	// Timeout is how long the site may leave a request unanswered.
	Timeout time.Duration
}

// directory is a guest's directory at a site.
type directory struct {
	api.Directory
	site   Site
	name   events.DirectoryName
	images []api.Image
	// recordTimeline is the present timeline of the record's image, or empty if that is not known.
	recordTimeline string
}

// Read returns a guest's record, also at a replica, and changes nothing. A directory without one gives
// [fault.NotFound].
func (s Site) Read(ctx context.Context, name events.DirectoryName) (record.Record, error) {
	dir, err := s.find(ctx, name)
	if err != nil {
		return record.Record{}, err
	}
	return dir.read(ctx)
}

// find resolves a directory at the site, and lists its images.
func (s Site) find(ctx context.Context, name events.DirectoryName) (dir directory, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	dir = directory{site: s, name: name}
	if dir.Directory, err = s.Client.Resolve(ctx, name); err == nil {
		dir.images, err = api.ImageList.Call(ctx, dir, api.Nothing{})
	}
	image, _ := dir.image(record.ImageName)
	dir.recordTimeline = image.Timeline
	return dir, err
}

// Host returns the host of a directory, which must answer each request within the site's timeout.
func (s Site) Host(name events.DirectoryName) api.Target { return s.Limit(s.Client.HostOf(name)) }

// Limit returns a target that must answer each request within the site's timeout.
func (s Site) Limit(to api.Target) api.Target { return limited{to, s.Timeout} }

type limited struct {
	to      api.Target
	timeout time.Duration
}

// Send implements [api.Target].
func (l limited) Send(ctx context.Context, call api.Call) error {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	return l.to.Send(ctx, call)
}

// Send implements [api.Target] for the directory's host.
func (d directory) Send(ctx context.Context, call api.Call) error {
	return d.site.Limit(d.site.Client.Host(d.Directory)).Send(ctx, call)
}

func (d directory) image(name string) (api.Image, bool) {
	return lists.Find(d.images, func(i api.Image) bool { return i.Image == name || slices.Contains(i.Names, name) })
}

func (d directory) read(ctx context.Context) (record.Record, error) {
	if _, found := d.image(record.ImageName); !found {
		return record.Record{}, fault.New(fault.NotFound, "%s has no stored definition: `guest protect` stores one", d.name)
	}
	r, err := record.Read(ctx, d)
	if err != nil {
		return r, prose.About(d.name.String(), err)
	}
	return r, nil
}

// ReadAt reads from the image that holds the guest's record, and so implements [record.Reader]. It does not open the
// image as a client, so it leaves no trace in the journal.
func (d directory) ReadAt(ctx context.Context, p []byte, off uint64) error {
	limited, cancel := context.WithTimeout(ctx, d.site.Timeout)
	defer cancel()
	return d.site.Client.GuestImage(d.Directory).ReadAt(limited, p, off)
}

// checkPrimary fails unless the directory is a primary that no other site is known to have replaced. replaceable is
// true if the primary may yet learn that it was replaced: it has taken no write since its site started, and a peer has
// not answered. A write could then cause a split brain.
func (d directory) checkPrimary(ctx context.Context) (replaceable bool, _ error) {
	if d.Role != events.Master {
		return false, fault.New(fault.NotPrimary, "%s is a replica at this site, and a guest runs only on a primary: use the primary's site, or see `%s`",
			d.name, hints.Command("failover", d.Name, "--dry-run"))
	}
	status, err := api.DirectoryStatus.Call(ctx, d, api.Nothing{})
	if status.Replaced != nil {
		return false, d.errReplaced(status.Replaced.By)
	}
	return status.Replaceable && !status.Unchallenged, err
}

// checkAdmitsGuests is [directory.checkPrimary] for a guest that is about to start, which an outdated primary refuses too.
func (d directory) checkAdmitsGuests(ctx context.Context) error {
	if _, err := d.checkPrimary(ctx); err != nil {
		return err
	}
	status, err := api.DirectoryStatus.Call(ctx, d, api.Nothing{})
	if status.OutdatedBy != "" {
		return d.errReplaced(status.OutdatedBy)
	}
	return err
}

func (d directory) errReplaced(by string) error {
	return fault.New(fault.NotPrimary, "site %s has replaced this site as the primary of %s: use that site, or see `%s`",
		by, d.name, hints.Command("failback", d.Name, "--dry-run"))
}

func (d directory) isDrill() bool { return d.ClonedFrom.DrillPlan() != "" }

// checkLasting fails if the directory is a drill's clone. A real guest must not use one, because the next drill removes
// it.
func (d directory) checkLasting() error {
	if d.isDrill() {
		return fault.New(fault.Busy, "%s belongs to a drill, and the next one removes it with all that a guest has written: use a `clone` of %s", d.name, d.ClonedFrom.Name)
	}
	return nil
}

// checkDisks fails if an image that a record names was renamed or removed.
func (d directory) checkDisks(r record.Record) error {
	for _, disk := range r.Disks {
		if _, found := d.image(disk.Image); disk.Image != "" && !found {
			return fault.New(fault.NotFound, "the image %s, which is the guest's disk %s, is missing", d.name.Join(disk.Image), disk.Target)
		}
	}
	return nil
}

// noteGuest stores, in the metadata of the record's image, which host has the guest and which disks are not protected.
// The sites can then raise conditions without reading the record. left says how the guest has left protection, and is
// empty if it has not. Only values that have changed are written.
func (d directory) noteGuest(ctx context.Context, r record.Record, left api.Departure) error {
	if d.isDrill() {
		return nil
	}
	known, err := api.MetadataList.Call(ctx, d, api.ImageRequest{Image: record.ImageName})
	if err != nil {
		return err
	}
	set := func(key, value string) error {
		if value != "" {
			value = d.name.String() + ": " + value
		}
		if known[key] == value {
			return nil
		}
		return api.MetadataSet.Do(ctx, d, api.MetadataRequest{Image: record.ImageName, Key: key, Value: value})
	}

	holder := api.GuestHolder{UUID: r.UUID, Domain: r.Name, Epoch: r.Permit.Epoch, Left: left}
	disks := r.Unprotected()
	if r.Phase == record.Released {
		disks = nil
		d.endWeek(ctx)
	} else if r.Permit.Token != "" {
		holder.Host = r.Permit.Host
		holder.Token = r.Permit.Token
	} else {
		holder.Surrendered = true
	}
	text, _ := json.Marshal(holder) // strings and numbers always encode
	if err := set(api.KeyGuestHolder, string(text)); err != nil {
		return err
	}
	return set(api.KeyUnprotectedDisks, strings.Join(disks, ", "))
}

// locked calls f with the image of the guest's record, while this process alone may write it. The lock is the right to
// write that image, which a temporary client takes. If another client has the right, locked waits for it until a
// timeout.
func (d directory) locked(ctx context.Context, f func(record.Device) error) (err error) {
	// A drill's clone needs no lock, because only that drill uses it. A drill's key could not attach a client anyway.
	if d.isDrill() {
		return f(d.site.Client.GuestImage(d.Directory))
	}

	folder, remove, err := imageio.NewClientFolder()
	if err != nil {
		return err
	}
	defer remove()
	timeout := max(d.site.Timeout, writeTimeoutMin)
	client, err := gateway.Open(gateway.Config{
		Data: folder, Name: record.ClientName, Sites: []gateway.Site{d.site.Client.GatewaySite()}, Timeout: timeout,
	})
	if err != nil {
		return err
	}
	defer d.close(ctx, client.Close)
	link, err := client.Directory(ctx, d.name)
	if err != nil {
		return err
	}
	defer link.Close()
	// If the record's image was created after the images were listed, it is not found, and is opened by its name.
	found, _ := d.image(record.ImageName)
	image, err := link.Open(ctx, cmp.Or(found.UUID, record.ImageName), "", false)
	if err != nil {
		return err
	}
	defer d.close(ctx, image.Close)

	deadline := time.Now().Add(timeout)
	err = image.Take(ctx)
	for fault.CodeOf(err) == fault.Busy && time.Now().Before(deadline) { // another client has the right to write
		if !wait.Sleep(ctx, admin.RetryDelay) {
			break
		}
		err = image.Take(ctx)
	}
	if err != nil {
		return fmt.Errorf("lock the record of %s: %w", d.name, err)
	}
	d.dismissKilled(ctx)
	return f(clientImage{image})
}

// close calls end with the site's timeout, even if ctx has ended.
func (d directory) close(ctx context.Context, end func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.site.Timeout)
	defer cancel()
	_ = end(ctx) // each write was durable when it returned
}

// dismissKilled removes the disconnected clients that killed commands have left while they had the guest's record open.
// Their holds would prevent a restore of the directory. Failures are ignored, because not every key may remove a
// client, and the next command that writes the record tries again.
func (d directory) dismissKilled(ctx context.Context) {
	clients, _ := api.ClientList.Call(ctx, d, api.Nothing{})
	for _, c := range clients {
		if c.Name == record.ClientName && !isConnected(c) {
			_ = api.ClientEvict.Do(ctx, d, api.ClientRequest{Client: c.ID.String()})
			_ = api.ClientClear.Do(ctx, d, api.ClientRequest{Client: c.ID.String()})
		}
	}
}

func isConnected(c api.KnownClient) bool {
	return c.State == api.ClientConnected || c.State == api.ClientRecovering
}

// clientImage is a [record.Device].
type clientImage struct{ *gateway.Image }

func (i clientImage) WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error {
	return i.Await(ctx, func(ctx context.Context, done func(error)) { i.Write(ctx, p, off, fua, done) })
}
