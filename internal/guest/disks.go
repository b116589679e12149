package guest

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/device"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
)

// addingPrefix and a target make the note of a disk that [AddDisk] has not finished.
const addingPrefix = "adding-"

// ChangedDisk is the result of [AddDisk] and [ResizeDisk].
type ChangedDisk struct {
	Domain string `json:"domain"`
	Target string `json:"target"`
	Image  string `json:"image"`
	Size   uint64 `json:"size"`
	// AtNextStart is set if the guest sees the change only when it boots next.
	AtNextStart bool         `json:"at_next_start"`
	Warnings    []prose.Text `json:"warnings,omitempty"`
}

// AddDisk gives a guest a new, empty image, on the bus of its first protected disk. If an earlier call was interrupted, it
// finishes that call's disk instead.
func AddDisk(ctx context.Context, site Site, host Host, domain string, size uint64) (ChangedDisk, error) {
	g, err := host.own(ctx, site, domain)
	if err != nil {
		return ChangedDisk{}, err
	}
	if _, err := g.checkPermit(ctx); err != nil {
		return ChangedDisk{}, err
	}
	live, err := describe(ctx, g.handle, hypervisor.Live)
	if err != nil {
		return ChangedDisk{}, err
	}
	first, found := lists.Find(g.ownDisks(), func(k domainDisk) bool { return !k.removable() })
	if !found {
		return ChangedDisk{}, fault.New(fault.NotFound, "%s has no protected disk: run `guest protect`", g.Name)
	}

	target := g.nextTarget(first, live)
	if err := api.CheckCreation(api.ImageCreateRequest{Image: target, Size: size}); err != nil {
		return ChangedDisk{}, err
	}
	if err := g.permits.addNote(ctx, addingPrefix+target); err != nil {
		return ChangedDisk{}, err
	}
	image, err := g.ensureImage(ctx, target, size)
	if err != nil {
		return ChangedDisk{}, err
	}
	seen, err := g.attach(ctx, live, target, first.Target.Bus)
	if err == nil {
		err = cmp.Or(g.host.applyPolicy(ctx, g.handle), g.store(ctx))
	}
	if err == nil {
		err = g.permits.dropNote(ctx, addingPrefix+target)
	}
	return ChangedDisk{Domain: g.Name, Target: target, Image: image.Name, Size: image.Size, AtNextStart: !seen, Warnings: g.warnings}, err
}

// nextTarget returns the target of an unfinished disk, or else the first after that of like which no disk and no image has.
func (g *owned) nextTarget(like domainDisk, live domain) string {
	if unfinished := g.permits.notesWith(addingPrefix); len(unfinished) > 0 {
		return strings.TrimPrefix(unfinished[0], addingPrefix)
	}
	for target := like.Target.Dev; ; target = followingTarget(target) {
		_, hasImage := g.dir.image(target)
		if !hasImage && !g.hasDisk(target) && !live.hasDisk(target) {
			return target
		}
	}
}

// followingTarget counts as libvirt does: vdb follows vda, and vdaa follows vdz.
func followingTarget(target string) string {
	if digits := strings.TrimRight(target, "0123456789"); digits != target { // as nvme0n1
		number, _ := strconv.Atoi(target[len(digits):])
		return digits + strconv.Itoa(number+1)
	}
	prefix := strings.Index(target, "d") + 1 // of vd, sd, hd or xvd
	letters := []byte(target[prefix:])
	for i := len(letters) - 1; i >= 0; i-- {
		if letters[i] < 'z' {
			letters[i]++
			return target[:prefix] + string(letters)
		}
		letters[i] = 'a'
	}
	return target[:prefix] + "a" + string(letters)
}

func (d domain) hasDisk(target string) bool {
	return slices.ContainsFunc(d.Disks, func(k domainDisk) bool { return k.Target.Dev == target })
}

// ensureImage creates an image, or grows the one that an interrupted command has created.
func (g *owned) ensureImage(ctx context.Context, name string, size uint64) (api.Image, error) {
	image, exists := g.dir.image(name)
	switch {
	case !exists:
		return api.ImageCreate.Call(ctx, g.dir, api.ImageCreateRequest{Image: name, Size: size})
	case image.Size < size:
		return api.ImageResize.Call(ctx, g.dir, api.ImageResizeRequest{Image: name, Size: size})
	}
	return image, nil
}

// diskXML returns a <disk> for an image of the guest's directory, attached in the way of its other disks. policy may be empty.
func (g *owned) diskXML(ctx context.Context, target, bus, image, policy string) (string, error) {
	version, err := g.host.Conn.Version(ctx)
	if err != nil {
		return "", err
	}
	source := definition.Source{Export: g.dir.name.Join(image), Socket: g.label().Gateway, Reconnect: version.ReconnectsNBD()}
	if len(g.devices()) > 0 {
		source = definition.Source{Device: device.LinksDefault + "/" + g.dir.name.Join(image)}
	}
	disk, err := source.Attach(libvirtxml.DomainDisk{
		Device: "disk", Driver: &libvirtxml.DomainDiskDriver{ErrorPolicy: policy}, Target: &libvirtxml.DomainDiskTarget{Dev: target, Bus: bus},
	})
	if err != nil {
		return "", err
	}
	return disk.Marshal()
}

// attach gives the definition and the running guest the image that is named after target, and reports whether a guest runs with it.
func (g *owned) attach(ctx context.Context, live domain, target, bus string) (seen bool, _ error) {
	var k domainDisk
	k.Target.Dev, k.Target.Bus = target, bus
	if k.takesPolicy() {
		k.Driver.ErrorPolicy = g.permits.policy(g.label())
	}
	text, err := g.diskXML(ctx, target, bus, target, k.Driver.ErrorPolicy)
	if err != nil {
		return false, err
	}
	// Without this, the policy would count as the user's own.
	l := g.Metadata.Label
	if k.takesPolicy() && !slices.Contains(strings.Fields(l.Policies), k.policy()) {
		l.Policies = strings.Join(append(g.ownPolicies(), k.policy()), " ")
		if err := setLabel(ctx, g.handle, l); err != nil {
			return false, err
		}
	}

	defined := g.hasDisk(target)
	if g.state.Active() && !live.hasDisk(target) {
		err := g.plug(ctx, live, k, text, !defined)
		if err == nil {
			return true, nil
		}
		g.warn("the running guest cannot get %s (%v): shut it down and start it", target, err)
	}
	if !defined {
		err = g.handle.AttachDisk(ctx, text, false, true)
	}
	return g.state.Active() && live.hasDisk(target), err
}

// plug attaches the disk k, whose XML is text, to the running guest, and with define also to its definition.
func (g *owned) plug(ctx context.Context, live domain, k domainDisk, text string, define bool) error {
	if !k.alwaysPauses() && k.takesPolicy() && !live.exposed() {
		return fault.New(fault.NotReady, "tidemark-guest-watch.service does not run, so the disk would expose it")
	}
	if len(g.devices()) > 0 {
		if !g.host.Conn.Local() {
			return fault.New(fault.Usage, "devices are mapped at the hypervisor")
		}
		if _, err := Mapper(g.label().Gateway).Map(ctx, device.Request{Image: g.dir.name.Join(k.Target.Dev)}); err != nil {
			return err
		}
	}
	return g.handle.AttachDisk(ctx, text, true, define)
}

// ResizeDisk grows a protected disk. qemu learns the size of an NBD export only when it starts, so a running guest is saved and
// restored as in [Reload], with o. It may be repeated.
func ResizeDisk(ctx context.Context, site Site, host Host, domain, target string, size uint64, o ReloadOptions) (ChangedDisk, error) {
	g, err := host.own(ctx, site, domain)
	if err != nil {
		return ChangedDisk{}, err
	}
	if _, err := g.checkPermit(ctx); err != nil {
		return ChangedDisk{}, err
	}
	k, found := lists.Find(g.ownDisks(), func(k domainDisk) bool { return k.Target.Dev == target })
	if !found {
		targets := lists.Map(g.ownDisks(), func(k domainDisk) string { return k.Target.Dev })
		return ChangedDisk{}, fault.New(fault.NotFound, "%s has no protected disk %q, but %s", g.Name, target, strings.Join(targets, ", "))
	}
	image, exists := g.dir.image(k.Source.imageIn(g.label()))
	reloading := slices.Contains(g.permits.notes, reloadNote)
	saved, err := g.handle.HasManagedSave(ctx)
	switch {
	case err != nil:
		return ChangedDisk{}, err
	case !exists:
		return ChangedDisk{}, fault.New(fault.NotFound, "the image %s is missing", k.image())
	case size < image.Size:
		return ChangedDisk{}, fault.New(fault.Usage, "%s has %s already, and a disk never shrinks: give the whole new size", target, quantity.Size(image.Size))
	case size > image.Size && (saved || reloading): // its memory would no longer fit its disks
		return ChangedDisk{}, fault.New(fault.Busy, "%s has saved memory: start it first", g.Name)
	}

	if image, err = g.ensureImage(ctx, image.Image, size); err != nil {
		return ChangedDisk{}, err
	}
	seen := false
	if g.state.Active() || reloading {
		seen, err = g.showSize(ctx, k, image.Size, o)
	}
	return ChangedDisk{Domain: g.Name, Target: target, Image: image.Name, Size: image.Size, AtNextStart: !seen, Warnings: g.warnings}, err
}

// showSize tells a running guest the new size of its disk k, and reports whether that was possible.
func (g *owned) showSize(ctx context.Context, k domainDisk, size uint64, o ReloadOptions) (bool, error) {
	has, _ := g.handle.DiskSize(ctx, k.Target.Dev) // zero while the guest is saved
	o.Anyway = k.Source.Dev == "" && has.Capacity < size && g.state.Active()
	if o.Anyway || slices.Contains(g.permits.notes, reloadNote) {
		result, err := Reload(ctx, g.dir.site, g.host, g.Name, o)
		g.warnings = append(g.warnings, result.Warnings...)
		if result.Outcome == Refused {
			g.warn("the guest sees the new size only after it is shut down and started, because it cannot be saved: %s", err)
			return false, nil
		} else if err != nil {
			return false, err
		}
	}
	return true, g.handle.ResizeDisk(context.WithoutCancel(ctx), k.Target.Dev, size)
}
