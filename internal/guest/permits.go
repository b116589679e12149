package guest

import (
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/record"
)

// permitFolder has empty files, because creating one is atomic also through libvirt: UUID.EPOCH.TOKEN for a permit,
// and UUID.EPOCH.TOKEN.DIGEST for a base.
const permitFolder = "/var/lib/libvirt/tidemark"

// The hook also leaves notes there, named UUID-NOTE.
const (
	disksNote  = "disks"  // see [hook.noteDisks]
	errorsNote = "errors" // see [hook.keepErrors]
	lossNote   = "loss"   // see [hook.acceptLosses]

	isolatedNote = "isolated" // see [hook.isolate]
	overlaysNote = "overlays" // see [hook.noteOverlays]
)

// files are those of a hypervisor. Commands reach them through libvirt, and the hook directly.
type files interface {
	List(ctx context.Context, folder string) ([]string, error)
	Read(ctx context.Context, file string, most int64) ([]byte, error)
	Touch(ctx context.Context, file string) error
	Remove(ctx context.Context, file string) error
}

// permits are the permits and bases that one host has for one domain.
type permits struct {
	files   files
	uuid    string
	names   []string
	notes   []string
	watched bool // the host has [watcherFile]
}

// loadPermits lists what a host has for a domain in [permitFolder]. The result is never nil, even with an error.
func loadPermits(ctx context.Context, f files, uuid string) (*permits, error) {
	names, err := f.List(ctx, permitFolder)
	p := &permits{files: f, uuid: uuid, watched: slices.Contains(names, watcherFile)}
	for _, name := range names {
		if note, found := strings.CutPrefix(name, uuid+"-"); found {
			p.notes = append(p.notes, note)
		} else if strings.HasPrefix(name, uuid+".") {
			p.names = append(p.names, name)
		}
	}
	return p, vfs.IgnoreMissing(err)
}

func (p *permits) noteFile(note string) string { return path.Join(permitFolder, p.uuid+"-"+note) }

func (p *permits) addNote(ctx context.Context, note string) error {
	p.notes = append(p.notes, note)
	return p.files.Touch(ctx, p.noteFile(note))
}

func (p *permits) dropNote(ctx context.Context, note string) error {
	return vfs.IgnoreMissing(p.files.Remove(ctx, p.noteFile(note)))
}

// dropNotes removes the notes that match.
func (p *permits) dropNotes(ctx context.Context, match func(note string) bool) error {
	for _, note := range slices.Clone(p.notes) {
		if !match(note) {
			continue
		}
		if err := p.dropNote(ctx, note); err != nil {
			return err
		}
		p.notes = slices.DeleteFunc(p.notes, func(other string) bool { return other == note })
	}
	return nil
}

func (p *permits) name(of record.Permit) string {
	return fmt.Sprintf("%s.%d.%s", p.uuid, of.Epoch, of.Token)
}

func (p *permits) baseName(of record.Permit, f record.Firmware) string {
	return p.name(of) + "." + f.Digest()
}

// epochOf returns the epoch in the name of a permit's file, which begins with UUID.EPOCH.TOKEN.
func epochOf(name string) uint32 {
	epoch, _ := strconv.ParseUint(strings.Split(name, ".")[1], 10, 32) // any other file counts as the oldest
	return uint32(epoch)
}

func (p *permits) holds(permit record.Permit) bool { return slices.Contains(p.names, p.name(permit)) }

// basedOn reports whether the host's firmware files descend from the record's.
func (p *permits) basedOn(r record.Record) bool {
	return slices.Contains(p.names, p.baseName(r.Permit, r.Firmware))
}

// used reports whether the host has had the guest's true firmware files at any time under a permit. The proof is a
// base: a file next to the permit that names the stored state from which the host's files descend.
func (p *permits) used(permit record.Permit) bool {
	return slices.ContainsFunc(p.names, func(name string) bool { return strings.HasPrefix(name, p.name(permit)+".") })
}

// anyUsed reports whether the host has had the guest's true firmware files under any of its permits.
func (p *permits) anyUsed() bool {
	isBase := func(name string) bool { return strings.Count(name, ".") > 2 } // UUID.EPOCH.TOKEN.DIGEST
	return slices.ContainsFunc(p.names, isBase)
}

// issue creates the file of a new permit for the named host. Its epoch is higher than any in the record r or at the
// host. The permit becomes valid only when the caller stores it in the record.
func (p *permits) issue(ctx context.Context, r record.Record, host string) (record.Permit, error) {
	last := max(r.Permit.Epoch, r.Incoming.Epoch)
	for _, name := range p.names {
		last = max(last, epochOf(name))
	}
	permit := record.Permit{Epoch: last + 1, Token: rand.Text(), Host: host}
	return permit, p.add(ctx, p.name(permit))
}

// addBase notes that, under a permit, the host's firmware files descend from the state f.
func (p *permits) addBase(ctx context.Context, permit record.Permit, f record.Firmware) error {
	return p.add(ctx, p.baseName(permit, f))
}

func (p *permits) add(ctx context.Context, name string) error {
	if slices.Contains(p.names, name) {
		return nil
	}
	p.names = append(p.names, name)
	return p.files.Touch(ctx, path.Join(permitFolder, name))
}

// dropEarlier removes the permits that the record has replaced, so that a rollback of the record cannot revive them.
func (p *permits) dropEarlier(ctx context.Context, r record.Record) error {
	return p.drop(ctx, func(name string) bool { return epochOf(name) < r.Permit.Epoch })
}

func (p *permits) dropBases(ctx context.Context, of record.Permit) error {
	return p.drop(ctx, func(name string) bool { return strings.HasPrefix(name, p.name(of)+".") })
}

// dropOthers removes the host's permits that the record does not name, and its notes of other firmware states than the
// record's. The caller has just written the record.
func (p *permits) dropOthers(ctx context.Context, r record.Record) error {
	named := []string{p.name(r.Permit), p.baseName(r.Permit, r.Firmware), p.name(r.Incoming), p.baseName(r.Incoming, r.Firmware)}
	return p.drop(ctx, func(name string) bool { return !slices.Contains(named, name) })
}

func (p *permits) drop(ctx context.Context, match func(name string) bool) error {
	for _, name := range p.names {
		if !match(name) {
			continue
		}
		if err := vfs.IgnoreMissing(p.files.Remove(ctx, path.Join(permitFolder, name))); err != nil {
			return err
		}
	}
	p.names = slices.DeleteFunc(p.names, match)
	return nil
}

// store writes the guest's record next in place of old, and removes the host's permits that next does not name. It also
// maintains the base, the file that names the stored firmware state from which the host's firmware files descend. The
// new base is created before the write, and the old base is removed after it. So the host's files count as current
// whether or not the write takes effect.
func (p *permits) store(ctx context.Context, to record.Device, old, next record.Record) error {
	if p.holds(next.Permit) && old.Firmware.Digest() != next.Firmware.Digest() {
		if err := p.addBase(ctx, next.Permit, next.Firmware); err != nil {
			return err
		}
	}
	used := p.used(next.Permit)
	if err := record.Write(ctx, to, next); err != nil {
		return err
	}
	// The host has no base for the firmware state in next, so dropOthers would remove all bases of the permit. One must
	// stay, because it is the proof that the host has used the permit.
	if used && !p.basedOn(next) {
		return nil
	}
	return p.dropOthers(ctx, next)
}
