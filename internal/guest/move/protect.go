package move

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Attachment is how qemu reaches an image.
type Attachment string

// The attachments.
const (
	NBD    Attachment = "nbd"    // qemu connects to the gateway
	Device Attachment = "device" // qemu opens a device of `tidemark map`
)

// Protection says where and how a guest is protected.
type Protection struct {
	Directory events.DirectoryName
	Attach    Attachment    // empty: as the guest's other disks, or else NBD
	History   time.Duration // for a directory that keeps none
	Disks     guest.Choice
}

// protector is the [destination] of [Protect].
type protector struct {
	*mover
	Protection
	dir          directory
	version      hypervisor.Version
	entered      bool // the domain has its label and a record
	wasProtected bool // before this command
}

// Protect moves those disks of a domain into a directory that are not there yet, and stores its definition with them.
func Protect(ctx context.Context, o Options, how Protection) (Result, error) {
	// A fail-over plan could not name a guest in the pool's root directory.
	if how.Directory.Path == "/" {
		return Result{}, fault.New(fault.Usage, "a guest needs a directory of its own in the pool: write %s/%s", how.Directory.Pool, o.Domain)
	}
	return o.run(ctx, func(m *mover) error {
		m.result.Directory = how.Directory.String()
		p := &protector{mover: m, Protection: how, dir: directory{site: o.Site, name: how.Directory}}
		return p.protect(ctx)
	})
}

// protect checks the guest, its host and its directory, moves the disks in, and then marks the guest as protected.
func (p *protector) protect(ctx context.Context) error {
	if had := p.label.Directory; had != "" && had != p.String() {
		return fault.New(fault.Exists, "%s belongs to %s: name that directory, or first run `guest release`", p.Domain, had)
	}
	v, err := p.recoverEarlier(ctx, p)
	if err != nil {
		return err
	}

	label := guest.Label{Directory: p.String(), Gateway: p.Host.Gateway}
	if p.result.Skipped, err = p.Disks.Skips(ctx, p.domain, label); err != nil {
		return err
	}
	targets, err := v.pending(p.lacks)
	if err != nil {
		return fmt.Errorf("%w; --skip TARGET leaves a disk out on purpose", err)
	}
	if err := p.checkHost(ctx, v); err != nil {
		return err
	}
	if err := p.checkDirectory(ctx, v); err != nil {
		return err
	}
	if err := p.checkSpace(ctx, v, targets); err != nil {
		return err
	}

	if v.state.Active() {
		// Over NBD without reconnection, a restart of the gateway gives the guest I/O errors.
		failsAtRestart := p.Attach == NBD && !p.version.ReconnectsNBD()
		if len(targets) > 0 && failsAtRestart {
			p.separateGateway(ctx)
		}
		p.ignoreEarlierErrors(ctx, v, targets)
	}
	if err := p.moveAll(ctx, v, targets, p); err != nil {
		return err
	}
	if err := p.reattach(ctx); err != nil {
		return err
	}
	if err := guest.SetSkips(ctx, p.Site, p.Host, p.domain, p.Directory, p.result.Skipped); err != nil {
		return err
	}

	// The directory's history is turned on only now. A history of the bulk copy would double the space that the disks
	// take, and would contain no moment from which the guest could start.
	if err := p.Site.KeepPast(ctx, p.Host, p.Directory, p.History, !p.wasProtected); err != nil {
		return err
	}
	if p.dir.lacksReplica(ctx) {
		p.warnf("no other site has a replica of %s yet: `plan check` at that site shows when it could take over", p)
	}
	if err := guest.Enter(ctx, p.Site, p.Host, p.Domain, p.Directory, record.Protected); err != nil {
		return err
	}

	if v, err = p.look(ctx); err != nil {
		return err
	}
	requestsWait := p.Attach == Device || p.version.ReconnectsNBD()
	p.result.Warnings = append(p.result.Warnings, v.unpaused(p.holds, requestsWait)...)
	return nil
}

// separateGateway asks the gateway to stay out of its site's process, so that a restart of the site does not restart
// the gateway. A running guest cannot get the error policy that would pause it, so a restart of the gateway gives it
// I/O errors. A failure is only a warning.
func (p *protector) separateGateway(ctx context.Context) {
	const risk = "if the gateway runs in its site's process, a restart of the site is also one of the gateway"
	if !p.Host.Conn.Local() {
		p.warnf(risk)
		return
	}
	switch separated, err := guest.SeparateGateway(ctx, p.Host.Gateway, p.Domain); {
	case err != nil:
		p.warnf(risk+" (%v)", err)
	case separated:
		p.warnf("for this guest, the gateway stays in its own process, which is slower: restart the gateway once no guest is exposed")
	}
}

// ignoreEarlierErrors keeps the I/O errors from before the protection from being reported. It covers the disks that are
// about to move in, and those that a new guest has in the directory already.
func (p *protector) ignoreEarlierErrors(ctx context.Context, v view, targets []string) {
	for _, d := range v.live.Devices.Disks {
		if p.label.Directory == "" && p.holds(d) {
			targets = append(slices.Clip(targets), d.Target.Dev)
		}
	}
	if err := p.Host.IgnoreEarlierErrors(ctx, p.domain, targets); err != nil {
		p.warnf("status may report I/O errors that the guest has got before now (%v)", err)
	}
}

func (p *protector) String() string { return p.Directory.String() }

// holds reports whether a disk is an image of the directory already.
func (p *protector) holds(d disk) bool {
	image, _ := imageOf(d, p.Host.Gateway)
	return image.DirectoryName == p.Directory && image.Snapshot == ""
}

// wants reports whether a disk belongs in the directory.
func (p *protector) wants(d disk) bool {
	skipped := record.Record{Skipped: p.result.Skipped}.Skips(d.Target.Dev)
	return !removable(d) && !skipped
}

func (p *protector) lacks(d disk) bool { return p.wants(d) && !p.holds(d) }

// checkHost checks all that `guest protect` needs of the domain and its host, without asking the site. It also sets
// p.Attach, which says whether the disks will be attached over NBD or as mapped devices.
func (p *protector) checkHost(ctx context.Context, v view) (err error) {
	if !slices.ContainsFunc(v.next.Devices.Disks, p.wants) {
		return fault.New(fault.Usage, "%s has no disk to protect", p.Domain)
	}
	switch d, err := definition.Parse(v.text); {
	case err != nil:
		return fmt.Errorf("no other host could start %s: %w", p.Domain, err)
	case d.Unstored != "" && p.label.Directory == "":
		return fault.New(fault.Usage, "%s would lack some of its firmware's state at another host, because %s", p.Domain, d.Unstored)
	}
	if err := p.checkDomain(ctx); err != nil {
		return err
	}

	// Unless the operator has chosen an attachment, new disks get that of the disks which are in the directory already.
	for _, d := range v.next.Devices.Disks {
		if !p.holds(d) {
			continue
		}
		_, attachment := imageOf(d, p.Host.Gateway)
		p.Attach = cmp.Or(p.Attach, attachment)
		if d.Driver.Type != "raw" {
			return fault.New(fault.Usage, "%s has the format %s inside its image, and other hosts attach images as raw: choose a new directory",
				d.Target.Dev, d.Driver.Type)
		}
	}
	p.Attach = cmp.Or(p.Attach, NBD)
	if p.Attach == Device && !p.Host.Conn.Local() {
		return fault.New(fault.Usage, "devices are mapped at the hypervisor: run this command there")
	}

	if p.version, err = p.Host.Conn.Version(ctx); err != nil {
		return err
	}
	return p.checkHook(ctx)
}

// checkDirectory fails unless the directory can hold this guest alone, and creates the directory for a new guest. If
// the directory already has this guest's record and the guest is not released, it also checks that this host has the
// permit, and updates the record.
func (p *protector) checkDirectory(ctx context.Context, v view) error {
	unlabelled := p.label.Directory == ""
	if unlabelled {
		if err := p.dir.ensure(ctx); err != nil {
			return err
		}
	}
	stored, err := p.Site.Read(ctx, p.Directory)
	switch {
	case fault.CodeOf(err) == fault.NotFound:
		return p.checkImages(ctx, v)
	case err != nil:
		return err
	case stored.UUID != p.domain.UUID():
		return fault.New(fault.Exists, "%s holds the guest %s (%s): choose another directory for %s (%s)",
			p, stored.Name, stored.UUID, p.Domain, p.domain.UUID())
	case stored.Phase == record.Released:
		return nil
	case unlabelled && stored.Phase == record.Protected && !slices.ContainsFunc(v.live.Devices.Disks, p.holds):
		return fault.New(fault.Exists, "%s already has the disks of %s, and this definition names others, which may be older: compare `%s` and `%s`, or choose another directory",
			p, p.Domain, prose.Words("virsh", "domblklist", p.Domain), hints.Command("image", "list", p.String()))
	}
	if err := p.Disks.CheckReplacements(ctx, p.domain, stored); err != nil {
		return err
	}
	p.entered, p.wasProtected = true, stored.Phase == record.Protected
	// Enter keeps the stored phase, updates the record, and fails unless this host has the permit.
	return guest.Enter(ctx, p.Site, p.Host, p.Domain, p.Directory, stored.Phase)
}

// checkImages checks a directory that has no guest's record yet. It fails if the directory has images that are not
// disks of the domain. It accepts images that the domain uses, as after a set-up by hand.
func (p *protector) checkImages(ctx context.Context, v view) error {
	images, err := p.dir.images(ctx)
	if err != nil {
		return err
	}
	var foreign []string
	for _, image := range images {
		uses := func(d disk) bool {
			if d.Mirror != nil { // a killed command has left its copy running
				d.Source = d.Mirror.Source
			}
			name, _ := imageOf(d, p.Host.Gateway)
			return p.holds(d) && slices.Contains(image.Names, name.Image)
		}
		if image.Image != record.ImageName && !slices.ContainsFunc(v.live.Devices.Disks, uses) {
			foreign = append(foreign, image.Image)
		}
	}
	switch {
	case len(foreign) > 0:
		return fault.New(fault.Exists, "%s has images that are no disks of %s (%s): give the guest a directory of its own",
			p, p.Domain, strings.Join(foreign, ", "))
	case len(images) > 0: // the gateway must serve this very directory
		return p.checkExport(ctx, p.Directory.Join(images[0].UUID))
	}
	return nil
}

// checkSpace measures the disks that targets names, such as vda, and checks that the site has room for them. If the key
// may not ask for the site's free space, it only warns.
func (p *protector) checkSpace(ctx context.Context, v view, targets []string) error {
	var need hypervisor.DiskSize
	for _, target := range targets {
		d := diskOf(v.live, target)
		// An earlier command has begun to copy this disk, so part of its data is at the site already.
		if d.Mirror != nil {
			continue
		}
		if !v.state.Active() && d.Source.File == nil && d.Source.Volume == nil { // its data cannot be measured yet
			continue
		}
		size, err := p.domain.DiskSize(ctx, target)
		if err != nil {
			return fmt.Errorf("measure the disk %s: %w", target, err)
		}
		need.Capacity += size.Capacity
		need.Allocated += min(size.Allocated, size.Capacity)
	}
	err := p.checkRoom(ctx, p, need)
	if fault.CodeOf(err) == fault.Denied {
		p.warnf("this key may not ask for the site's free space: see `df` there")
		return nil
	}
	return err
}

func (p *protector) room(ctx context.Context) (uint64, error) { return p.dir.room(ctx) }

func (p *protector) source(image string, attachment Attachment) definition.Source {
	if attachment == Device {
		return definition.Source{Device: path.Join(device.LinksDefault, image)}
	}
	return definition.Source{Export: image, Socket: p.Host.Gateway, Reconnect: p.version.ReconnectsNBD()}
}

// choose returns an unused name for the image that a disk will be copied to, based on the disk's target. It also
// returns the disk as it will be when it is attached to that image. It implements [destination].
func (p *protector) choose(ctx context.Context, d disk, running bool) (string, disk, error) {
	images, err := p.dir.images(ctx)
	if err != nil {
		return "", d, err
	}
	taken := func(name string) bool {
		return slices.ContainsFunc(images, func(i api.Image) bool { return slices.Contains(i.Names, name) })
	}
	image := p.Directory.Join(freeName(d.Target.Dev, "", taken))
	// A stopped guest's disk is copied by a temporary helper domain, for which NBD suffices. A running guest switches to
	// the copy, so it needs the chosen attachment.
	attachment := NBD
	if running {
		attachment = p.Attach
	}
	d, err = p.source(image, attachment).Attach(d)
	return image, d, err
}

// create creates the image that a disk will be copied to, checks that qemu reaches it, and maps it if the disk will be
// a mapped device. The bool reports whether the image exists. It implements [destination].
func (p *protector) create(ctx context.Context, i *intent, size uint64) (bool, error) {
	image, err := api.ImageCreate.Call(ctx, p.dir.host(), api.ImageCreateRequest{Image: path.Base(i.Copy), Size: size})
	if err != nil {
		return false, err
	}
	i.UUID = image.UUID

	// The check uses the UUID, because a gateway of another site may have an image of this name, which the copy would
	// overwrite.
	if err := p.checkExport(ctx, p.Directory.Join(image.UUID)); err != nil {
		return true, err
	}
	if i.disk.Source.Block == nil {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.Site.Timeout)
	defer cancel()
	return true, mapDevice(ctx, p.Host.Gateway, i.Copy)
}

// announce stores the guest's first record in the directory and labels the domain as protected, unless that is done
// already. It implements [destination], and acts the same at every stage of a move.
func (p *protector) announce(ctx context.Context, _ stage) error {
	if p.entered {
		return nil
	}
	p.entered = true
	return guest.Enter(ctx, p.Site, p.Host, p.Domain, p.Directory, record.Protecting)
}

// reattach changes the definition so that all protected disks are attached in the chosen way: as mapped devices, or
// over NBD, with reconnection if libvirt supports that. It also adds warnings about storage that stays unprotected, and
// about the limits of that attachment.
func (p *protector) reattach(ctx context.Context) error {
	if err := p.announce(ctx, switching); err != nil { // the hook maps devices only for a domain with a label
		return err
	}
	v, err := p.look(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(slices.Concat(v.live.Devices.Disks, v.next.Devices.Disks), p.lacks) {
		return fault.New(fault.Busy, "%s has got another disk meanwhile: run the command again", p.Domain)
	}

	for _, d := range v.next.Devices.Disks {
		if !p.holds(d) {
			continue
		}
		image, has := imageOf(d, p.Host.Gateway)
		want := p.source(image.String(), p.Attach)
		if has == p.Attach {
			lacksReconnect := want.Reconnect && d.Source.Network.Reconnect == nil
			if !lacksReconnect {
				continue
			}
		}
		if d, err = want.Attach(d); err != nil {
			return err
		}
		if err := p.define(ctx, d); err != nil {
			return err
		}
		if v.state.Active() {
			p.warnf("%s gets its new attachment when the guest is next shut down and started", d.Target.Dev)
		}
	}
	p.result.Warnings = slices.Concat(p.result.Warnings, lists.Map(leftOut(v.live, p.holds), prose.Plain), lists.Map(p.Attach.limits(), prose.Plain))
	return nil
}

// limits says what a guest with this attachment cannot do.
func (a Attachment) limits() []string {
	if a == Device {
		return []string{"a guest on mapped devices cannot migrate while it runs"}
	}
	return nil
}

// unpaused returns warnings for the protected disks whose I/O errors would reach the guest instead of pausing it. Each
// says when that happens, and what to do. waits is set if the guest's requests wait through a restart of the gateway,
// so that only a long outage causes errors.
func (v view) unpaused(protected func(disk) bool, waits bool) (notes []prose.Text) {
	risk := "a restart of the gateway or a long outage gives the guest I/O errors"
	if waits {
		risk = "a long outage gives the guest I/O errors"
	}
	pauses := func(d disk) bool {
		return d.Driver != nil && d.Driver.ErrorPolicy == "stop" && cmp.Or(d.Driver.RErrorPolicy, "stop") == "stop"
	}
	for _, d := range v.next.Devices.Disks {
		switch target := d.Target.Dev; {
		case !protected(d):
		case d.Target.Bus == "nvme":
			notes = append(notes, prose.Sprintf("qemu cannot pause a guest at an error of the NVMe disk %s, so %s: use the bus virtio to make it a pause", target, risk))
		case pauses(d) && pauses(diskOf(v.live, target)): // it pauses now, and after the next start
		case pauses(d): // only after the next start
			notes = append(notes, prose.Sprintf("libvirt cannot change the error policy of a running guest, so it is exposed: %s until you run `%s`, or shut it down and start it",
				risk, hints.Reload(v.next.Name)))
		case d.Driver.ErrorPolicy != "stop" && guest.OwnsPolicy(v.text, target):
			notes = append(notes, prose.Sprintf("nothing at this host resumes a paused guest, so %s: start tidemark-guest-watch.service, and run this command again",
				risk))
		default:
			notes = append(notes, prose.Sprintf("%s keeps its own error policy, so %s: remove that from the definition to make it a pause", target, risk))
		}
	}
	return slices.Compact(notes)
}
