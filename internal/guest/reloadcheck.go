package guest

import (
	"cmp"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"libvirt.org/go/libvirtxml"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/proto/hints"
)

const (
	// The estimate of a pause is for memory that is all in use, and a slow disk that writes it and reads it back.
	slowDiskBytesPerSecond = 100 << 20
	qemuRestartDelay       = 10 * time.Second

	shutDownInstead = "shut it down and start it instead"
)

// check fails unless the running guest can be saved and restored, and returns what that would cost.
func (g *hostedGuest) check(ctx context.Context, live domain) (cost ReloadCost, err error) {
	if !g.permits.watched {
		return cost, fault.New(fault.NotReady, "nothing at this host would resume %s after a pause: start tidemark-guest-watch.service, and repeat the command", live.Name)
	}
	if err := g.checkSavable(ctx, live); err != nil {
		return cost, err
	}
	dir, err := g.checkAtSite(ctx, live)
	if err != nil {
		return cost, err
	}
	if err := g.checkAtGateway(ctx, live); err != nil {
		return cost, err
	}
	if err := g.checkErrorsNoted(ctx, live); err != nil {
		return cost, err
	}

	if cost.MemoryBytes, err = g.MemoryBytes(ctx); err != nil {
		return cost, err
	}
	diskSeconds := 2 * cost.MemoryBytes / slowDiskBytesPerSecond // the memory is written, and read back
	cost.EstimateSeconds = qemuRestartDelay.Seconds() + float64(diskSeconds)
	return cost, g.checkRoom(ctx, dir, cost.MemoryBytes)
}

// checkSavable fails if libvirt is known to refuse the save, or the host lacks something that a new qemu needs.
func (g *hostedGuest) checkSavable(ctx context.Context, live domain) error {
	switch persistent, err := g.Persistent(ctx); {
	case err != nil:
		return err
	case !persistent:
		return fault.New(fault.Busy, "%s cannot be saved, because it is transient: define it, or %s", live.Name, shutDownInstead)
	}

	var parsed libvirtxml.Domain
	if err := parsed.Unmarshal(live.text); err != nil {
		return err
	}
	busy, err := g.HasJob(ctx)
	if err != nil {
		return err
	}
	copying := slices.ContainsFunc(parsed.Devices.Disks, func(k libvirtxml.DomainDisk) bool { return k.Mirror != nil })
	if busy || copying || live.Metadata.Move.Stage != "" {
		return fault.New(fault.Busy, "%s has a migration, a backup or a move of a disk that has not ended: repeat the command after that", live.Name)
	}
	if part := unsavablePart(parsed); part != "" {
		return fault.New(fault.Busy, "%s cannot be saved, because it has %s: %s", live.Name, part, shutDownInstead)
	}

	var n needs
	if err := xml.Unmarshal([]byte(live.text), &n); err != nil {
		return err
	}
	// A running guest has its own NVRAM file, and no longer needs the template.
	n.NVRAM.Template = ""
	// The empty callback ignores the files whose presence cannot be checked.
	has, err := g.host.supplies(ctx, n.hasFilters(), func(string, error) {})
	if err != nil {
		return err
	}
	if missing := has.missing(n); len(missing) > 0 {
		return fault.New(fault.NotReady, "%s could not be restored, because the host now lacks %s: bring that back, or detach it from the guest",
			live.Name, strings.Join(missing, ", and "))
	}
	return nil
}

// unsavablePart names a part of a domain whose state a save would not hold, or returns "". libvirt knows of more, and
// refuses those before it pauses the guest.
func unsavablePart(d libvirtxml.Domain) string {
	devices := d.Devices
	passedCard := func(i libvirtxml.DomainInterface) bool { return i.Source != nil && i.Source.Hostdev != nil }
	virtiofs := func(f libvirtxml.DomainFilesystem) bool { return f.Driver != nil && f.Driver.Type == "virtiofs" }
	invariantTSC := func(f libvirtxml.DomainCPUFeature) bool { return f.Name == "invtsc" && f.Policy == "require" }
	fixedTSC := func(t libvirtxml.DomainTimer) bool { return t.Name == "tsc" && t.Frequency > 0 }
	hasFrequency := d.Clock != nil && slices.ContainsFunc(d.Clock.Timer, fixedTSC)
	switch {
	case len(devices.Hostdevs) > 0, slices.ContainsFunc(devices.Interfaces, passedCard):
		return "a device of the host"
	case slices.ContainsFunc(devices.Filesystems, virtiofs):
		return "a virtiofs share"
	case slices.ContainsFunc(devices.Shmems, func(s libvirtxml.DomainShmem) bool { return s.Role != "master" }):
		return "shared memory"
	case slices.ContainsFunc(devices.Disks, func(k libvirtxml.DomainDisk) bool { return k.Transient != nil }):
		return "a transient disk"
	case d.CPU != nil && slices.ContainsFunc(d.CPU.Features, invariantTSC) && !hasFrequency:
		return "the CPU feature invtsc"
	}
	return ""
}

// checkAtSite asks the site whether a running guest can be saved and restored, and returns the guest's directory. It
// fails if writes to one of the disks were lost, or if libvirt's hook would refuse the restore.
func (g *hostedGuest) checkAtSite(ctx context.Context, live domain) (directory, error) {
	name, err := admin.ParseDirectory(live.label().Directory)
	if err != nil {
		return directory{}, err
	}
	dir, err := g.site.find(ctx, name)
	if err != nil {
		return dir, err
	}
	if err := dir.checkAdmitsGuests(ctx); err != nil {
		return dir, err
	}
	r, err := dir.read(ctx)
	if err != nil {
		return dir, err
	}
	clients, err := api.ClientList.Call(ctx, dir, api.Nothing{})
	if err != nil {
		return dir, err
	}
	return dir, cmp.Or(dir.refuseRestore(live, r, g.permits), dir.refuseLosses(live, clients))
}

// refuseRestore fails if libvirt's hook would refuse to restore a running guest after a save, so that the caller does
// not save the guest. r is the guest's record, and p has the host's permits.
func (d directory) refuseRestore(live domain, r record.Record, p *permits) error {
	if err := cmp.Or(checkIdentity(live, r), d.checkDisks(r)); err != nil {
		return err
	}
	switch {
	case !p.holds(r.Permit), r.Incoming.Token != "":
		return notPermitted(live, r)
	case r.Phase != record.Protected:
		return fault.New(fault.Busy, "%s is left alone, because its state is %q: finish `guest protect` or `guest release` first", live.Name, r.Phase)
	case !p.basedOn(r):
		return fault.New(fault.Busy, "the hook would not restore %s, because its stored firmware state has changed: %s", live.Name, shutDownInstead)
	}
	for _, k := range live.generationDisks() {
		timeline := d.timeline(live, k)
		known := timeline != "" && len(p.notesWith(timelineStem(k.image()))) > 0
		if known && !p.stayedOn(k.image(), timeline) {
			return fault.New(fault.Busy, "the hook would not restore %s, because %s may have gone back in time: shut it down, and run `%s`",
				live.Name, k.image(), hints.Command("guest", "start", d.name.String()))
		}
	}
	return nil
}

// refuseLosses fails if a client has lost writes to one of the guest's disks, or was evicted from it, unless another
// client has taken that disk over since. Saving the guest disconnects it from its disks, which can end the loss and
// the I/O errors that it causes. The restored guest would then go on with caches that do not match the disk.
func (d directory) refuseLosses(live domain, clients []api.KnownClient) error {
	for _, k := range live.ownDisks() {
		image, _ := d.image(k.Source.imageIn(live.label()))
		isOwnLoss := func(c api.KnownClient, name string) bool {
			isDisk := name == image.Image || slices.Contains(image.Names, name)
			return isDisk && !slices.Contains(c.Superseded, name)
		}
		for _, c := range clients {
			affected := slices.Concat(c.Losses, c.EvictedFrom)
			lost := slices.ContainsFunc(affected, func(name string) bool { return isOwnLoss(c, name) })
			if lost {
				return live.refuseLoss(prose.Sprintf("%s has a loss at %s", k.image(), c.Name))
			}
		}
	}
	return nil
}

func (d domain) refuseLoss(why prose.Text) error {
	return fault.New(fault.Busy, "the memory of %s may not match its disks (%s): %s", d.Name, why, shutDownInstead)
}

// checkAtGateway fails if the host's files or its gateway show that a running guest's memory may not match its disks,
// or that libvirt's hook would refuse to restore the guest after a save.
func (g *hostedGuest) checkAtGateway(ctx context.Context, live domain) error {
	noted, err := g.readOptional(ctx, tethersFile(live.UUID))
	if err != nil {
		return err
	}
	var tethered tethers
	_ = json.Unmarshal([]byte(noted), &tethered) // a note that cannot be read proves nothing
	if tethered.Never != "" {                    // the host has noted a reason never to resume this guest
		return live.refuseLoss(prose.Plain(tethered.Never))
	}

	settings, _ := g.readOptional(ctx, SettingsFile) // without it, the default wait for peers counts
	socket := g.host.gateway(live.label())
	if g.host.Conn.LacksSocket(ctx, socket) {
		return fault.New(fault.NotReady, "the hook would not restore %s, because no gateway runs at %s", live.Name, socket)
	}
	if !g.host.Conn.Local() { // the socket is at another machine
		return nil
	}
	return refuseAtGateway(live, tethered, settings, func(req deviceproto.Request) (deviceproto.Reply, error) {
		return askGateway(ctx, socket, req)
	})
}

// refuseAtGateway fails if the gateway serves no primary of the guest's directory, if the hook would still wait for
// peer sites, or if a tethered disk is not served or its tether has ended. ask sends a request to the gateway. settings
// is the text of [SettingsFile]. The check passes if the gateway does not support these requests, or only libvirt can
// reach its socket.
func refuseAtGateway(live domain, tethered tethers, settings string, ask func(deviceproto.Request) (deviceproto.Reply, error)) error {
	directory := live.label().Directory
	reply, err := ask(deviceproto.Request{Verb: deviceproto.Peers, Image: directory + "/" + record.ImageName})
	switch {
	case cannotTell(err):
		return nil
	case errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist): // only libvirt can reach the socket
		return nil
	case err != nil:
		return fault.New(fault.NotReady, "the hook would not restore %s, because its gateway serves no primary of %s (%v)",
			live.Name, directory, err)
	case reply.Awaited != nil:
		if why := peerWait(*reply.Awaited, settings, directory); why != "" {
			return fault.New(fault.NotReady, "the hook would not restore %s yet: %s", live.Name, why)
		}
	}

	for _, k := range live.ownDisks() {
		// Vouch asks whether a tethered disk is still as the guest left it. Skip a mapped block device, which needs no
		// tether, and a disk that has none yet.
		if k.Source.Dev != "" || tethered.lacks(k) {
			continue
		}
		_, err := ask(deviceproto.Request{Verb: deviceproto.Vouch, ID: live.UUID, Image: k.image(), Process: tethered.Process})
		switch {
		case fault.CodeOf(err) == deviceproto.Ended:
			return live.refuseLoss(prose.Sprintf("%s: %s", k.image(), err))
		case err != nil:
			return fault.New(fault.NotReady, "%s is left alone, because %s is not served (%v)", live.Name, k.image(), err)
		}
	}
	return nil
}

// checkErrorsNoted fails if the guest has got I/O errors that the host's watcher has not yet noted. A save would lose
// qemu's counts of them.
func (g *hostedGuest) checkErrorsNoted(ctx context.Context, live domain) error {
	failed, err := g.FailedRequests(ctx)
	if err != nil {
		return err
	}
	names, err := g.permits.files.List(ctx, runFolder)
	if vfs.IgnoreMissing(err) != nil {
		return err
	}
	return refuseUnnotedErrors(live, failed, names)
}

// refuseUnnotedErrors fails if the guest has got I/O errors that only qemu knows of. Saving the guest ends qemu, so
// those errors would never be reported. failed has qemu's count of failed requests, by the disk's alias. names lists
// the files in [runFolder], where the watcher notes the errors and counts that it has seen.
func refuseUnnotedErrors(live domain, failed map[string]uint64, names []string) error {
	if slices.Contains(names, path.Base(errorsFile(live.UUID))) { // the watcher has noted errors of this guest
		return nil
	}
	for _, k := range live.fallibleDisks() {
		count := failed[k.Alias.Name]
		if count > 0 && !slices.Contains(baselinesIn(names, live.UUID, k.Target.Dev), count) {
			return fault.New(fault.NotReady, "%s has got I/O errors on %s that are not reported yet: start tidemark-guest-watch.service, and repeat the command",
				live.Name, k.image())
		}
	}
	return nil
}

// checkRoom fails if the site's disk is full, or the host lacks the room for so many bytes of saved memory.
func (g *hostedGuest) checkRoom(ctx context.Context, dir directory, memory uint64) error {
	folder, err := g.host.Conn.Files().Space(ctx, saveFolder)
	if err != nil {
		return fmt.Errorf("measure %s: %w", saveFolder, err)
	}
	status, err := api.DirectoryStatus.Call(ctx, dir, api.Nothing{})
	if err != nil {
		return err
	}
	if status.FullDisk != "" { // a save flushes the disks, and the hook may have to store the firmware state
		return fault.New(fault.NoSpace, "%s is left alone, because its site takes no writes: %s", g.Name(), status.FullDisk)
	}

	limited, cancel := context.WithTimeout(ctx, g.site.Timeout)
	defer cancel()
	nodeReport := api.HostReport.At(status.Node, events.ServiceJournal)
	report, err := nodeReport.Call(limited, g.site.Client, api.ReportRequest{Unusual: true})
	// A driver's key is denied this report. The room is then computed without the site's disk.
	if fault.Ignore(fault.Denied, err) != nil {
		return err
	}
	if room := roomToSave(folder, report.Disk); memory > room {
		return fault.New(fault.NoSpace, "the memory of %s takes up to %s, and %s has %s beyond what a site keeps free: make room there, or %s",
			g.Name(), quantity.Size(memory), saveFolder, quantity.Size(room), shutDownInstead)
	}
	return nil
}

// roomToSave returns how many bytes a guest's saved memory may take in the file system that folder describes. A site
// may share that file system. So the result leaves the site's reserve of free space, and as much again for what guests
// write meanwhile. node is the site's disk, or nil. If it has the same total size, it counts as the same file system,
// and the smaller free space applies, because libvirt's figure includes blocks that only root may use.
func roomToSave(folder hypervisor.Space, node *api.Disk) uint64 {
	free := folder.Free
	if node != nil && node.TotalBytes == folder.Total {
		free = min(free, node.FreeBytes)
	}
	reserved := 2 * diskspace.DiskReserve(folder.Total)
	return free - min(free, reserved)
}
