package gateway

// A tether is a mapping that has a guest's process in place of a helper. The process keeps its ordinary NBD sessions, and
// the tether keeps the image open between them, for as long as the process exists.
//
// A tether is read-only until the process writes, and the content's version shows any change. From then on it keeps the
// right to write. It ends with its hold, at a loss and at another process's write, and nothing revives it. So while a
// gateway has the tether, the image is as the process has left it.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/deviceproto"
)

const reasonOtherWriter = "another client has changed it"

var errNotTethered = fault.New(deviceproto.Ended, "the gateway could not keep it for the guest, as after an eviction or a loss")

// isAlive reports whether a process exists. It sends signal 0, which also works for the process of another user, which
// /proc may hide.
func isAlive(process int) bool { return !errors.Is(syscall.Kill(process, 0), syscall.ESRCH) }

func (m *mapping) isTether() bool { return m.Process != 0 }

// findTether returns a tether that has not ended, or nil.
func (l *link) findTether(match func(*mapping) bool) *mapping {
	found, _ := lists.Find(l.state.Mapped, func(m *mapping) bool { return m.isTether() && m.Ended == "" && match(m) })
	return found
}

func (l *link) tetherOf(h *hold, process int) *mapping {
	return l.findTether(func(m *mapping) bool { return m.hold == h && m.Process == process })
}

// sessionOf returns a session that a process has on the hold, or nil.
func (h *hold) sessionOf(process int) *Image {
	found, _ := lists.Find(h.local, func(i *Image) bool { return i.process == process })
	return found
}

func (l *link) hasSession(process int, image string) bool {
	l.mu.Lock()
	defer l.unlock()
	for _, h := range l.holds {
		if h.isKnownAs(image) && h.sessionOf(process) != nil {
			return true
		}
	}
	return false
}

// tether answers [deviceproto.Tether]: it keeps an image open for a guest's process.
func (c *Client) tether(ctx context.Context, name events.ImageName, req deviceproto.Request) error {
	if req.Process <= 0 || name.Snapshot != "" {
		return fault.New(fault.Usage, "a tether needs a process and an image")
	}
	// The process needs an open session as proof that it uses the image. Without one, refuse before opening the image:
	// each open adds to the journal, and the caller keeps asking.
	l, err := c.mappedLink(name.DirectoryName)
	if err != nil || !l.hasSession(req.Process, name.Image) || req.Found != "" {
		return errNotTethered
	}

	d, err := c.Directory(ctx, name.DirectoryName)
	if err != nil {
		return err
	}
	defer d.Close()
	image, err := d.Open(ctx, name.Image, "", true)
	if err != nil {
		return err
	}
	defer func() { _ = image.Close(ctx) }() // it has not written
	opened, err := d.link.describe(ctx, image.hold, clientproto.LookupRequest{Content: true})
	if err != nil {
		return err
	}
	// An image may have several names. The tether records the one by which the process reconnects.
	opened.Name = name.Image
	return d.link.beginTether(image.hold, opened, req)
}

// beginTether records a tether, which keeps an image open for a guest's process, unless the process has one already.
// opened is the owner's current description of the image. beginTether needs proof that the image is as the process has
// left it. The proof is a session that the process has open.
func (l *link) beginTether(h *hold, opened clientproto.Opened, req deviceproto.Request) error {
	l.mu.Lock()
	defer l.unlock()
	if err := l.refusal(h, time.Now()); err != nil {
		return err
	}
	if l.tetherOf(h, req.Process) != nil {
		return nil
	}
	hasLoss := l.losses.Has(l.lossImage(h.Image))
	session := h.sessionOf(req.Process)
	// A session is no proof if the image has lost writes, or if the right to write was handed over, so that another client
	// may have written.
	if session == nil || hasLoss || h.handedOverAt != 0 || opened.Content == nil {
		return errNotTethered
	}
	writes := session.wrote && h.mode >= events.Writing

	// End the tether of the guest's former process, whose id may have passed to another program.
	if former := l.findTether(func(m *mapping) bool { return m.hold == h && m.ID == req.ID }); former != nil {
		l.endTether(former)
	}
	m := &mapping{ID: req.ID, Boot: l.boot, Process: req.Process, Image: opened.Description, Shared: opened.Shared, ReadOnly: !writes}
	l.adoptContent(m, *opened.Content)
	l.state.Mapped = append(l.state.Mapped, m)
	l.attachMapping(m, h)
	l.save()
	l.commit()
	return nil
}

// withTether calls f, under the link's lock, with a tether on the named image that satisfies match. It returns
// errNotTethered if there is no such tether.
func (c *Client) withTether(name events.ImageName, match func(*mapping) bool, f func(*link, *mapping)) error {
	l, err := c.mappedLink(name.DirectoryName)
	if errors.Is(err, errNotMapped) {
		return errNotTethered
	} else if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.unlock()
	m := l.findTether(func(m *mapping) bool { return m.Image.Name == name.Image && match(m) })
	if m == nil {
		return errNotTethered
	}
	f(l, m)
	return nil
}

// admitDestinations answers [deviceproto.Arrive], which announces a live migration of the guest with the tether m. It
// allows the processes that have the image open now to write to it despite the tether, because the migration's
// destination writes before the source process has ended. The tether stays until the destination writes, because the
// migration may fail.
func (l *link) admitDestinations(m *mapping) {
	m.Destinations = lists.Map(m.hold.local, func(i *Image) int { return i.process })
	l.save()
	l.commit()
}

// vouch answers [deviceproto.Vouch]: it succeeds if the image is as the guest's process has left it, which requires
// that process to have a tether. If process is zero, vouch only checks that an owner answers. It does not open the
// image, so it adds nothing to the journal, and cannot end the error state of an image that has lost writes.
func (c *Client) vouch(ctx context.Context, name events.ImageName, process int) (reply deviceproto.Reply, _ error) {
	l, err := c.mappedLink(name.DirectoryName)
	if errors.Is(err, errNotMapped) {
		return reply, errNotTethered
	} else if err != nil {
		return reply, err
	}
	// This also waits until the owner has room for the cached writes.
	d := &Directory{link: l}
	named, err := d.Lookup(ctx, name.Image, "")

	l.mu.Lock()
	m := l.findTether(func(m *mapping) bool { return m.Process == process && m.Image.Name == name.Image })
	// This text changes when the gateway restarts, and when a request fails for lack of space or time.
	reply.Setbacks = fmt.Sprint(l.hello.Incarnation, " ", l.setbacks)
	reply.Detached = m != nil && m.hold.sessionOf(process) == nil
	l.unlock()
	switch {
	case process == 0:
		return reply, err
	case m == nil:
		return reply, errNotTethered
	case err != nil:
		return reply, err
	}
	return reply, l.verifyTether(ctx, m, named)
}

// verifyTether asks the owner whether the image of the tether m is still as the guest has left it, and returns an error
// if it is not. named describes the image that has the tether's name now. If the tether has had the right to write
// throughout, no other client can have written, and the owner only confirms that the image is still held. Otherwise the
// version of the content is compared too.
func (l *link) verifyTether(ctx context.Context, m *mapping, named clientproto.Description) error {
	h := m.hold
	l.mu.Lock()
	req := clientproto.LookupRequest{Content: m.ReadOnly || h.handedOverAt != 0}
	l.unlock()
	opened, err := l.describe(ctx, h, req)

	l.mu.Lock()
	defer l.unlock()
	if err := cmp.Or(m.err(), err, l.err); err != nil {
		return err
	}
	switch {
	case named.Subject != h.Subject:
		return fault.New(fault.Busy, "its name has passed to another image")
	case h.handedOverAt != 0 && (opened.Content == nil || *opened.Content > h.handedOverAt):
		l.failHold(h, reasonOvertaken)
	case m.watchesContent() && (opened.Content == nil || *opened.Content != m.Base):
		l.failMapping(m, reasonOtherWriter)
	default:
		l.followImage(m, opened)
	}
	l.commit()
	return m.err()
}

// checkNoOtherWriter returns an error if this session must not write, because a block device or another running guest
// of this gateway writes to the same image. The owner cannot check that, because all sessions of a gateway share one
// right to write. A shared image allows several writers, and a device's own session was checked when the device was
// mapped.
func (i *Image) checkNoOtherWriter() error {
	if i.hold.shared || i.mapping != nil {
		return nil
	}
	for _, m := range i.link.state.Mapped {
		if m.hold != i.hold || m.ReadOnly {
			continue
		}
		if !m.isTether() {
			// A block device writes to the image. Only a session that has already requested the right to write may go on.
			if !i.writer {
				return i.link.errMapped(i.info.Name)
			}
			continue
		}
		ofAnotherGuest := m.Process != i.process && !slices.Contains(m.Destinations, i.process)
		if m.Ended == "" && ofAnotherGuest && isAlive(m.Process) {
			return m.errTethered(i.info.Name)
		}
	}
	return nil
}

func (m *mapping) errTethered(name string) error {
	return fault.New(fault.Busy, "image %s is a disk of the guest with process %d at this gateway: shut that down first", name, m.Process)
}

// uncomparedTether returns the tether of the guest that sends r, if r is that guest's first write to an unshared image.
// Until then the tether was read-only, so another client may have changed the image, and the content must be compared
// before the write. In all other cases it returns nil.
func (l *link) uncomparedTether(r *request) *mapping {
	if m := l.tetherOf(r.hold, r.process); m != nil && m.watchesContent() && r.entry.Event != nil {
		return m
	}
	return nil
}

// compareTethers checks that an image is unchanged before a tethered guest writes to it for the first time, because
// that write would hide a change by another client. It covers the guests whose first write is waiting in h.parked. If
// the content still has the version that a tether has recorded, the tether becomes writable. Otherwise the tether
// fails. The link has the right to write by now, so no other client can write between the check and the guest's write.
func (l *link) compareTethers(ctx context.Context, h *hold) error {
	l.mu.Lock()
	uncompared := func(r *request) bool { return l.uncomparedTether(r) != nil }
	due := h.hasMode(l.writeMode()) && slices.ContainsFunc(h.parked, uncompared)
	l.unlock()
	if !due {
		return nil
	}
	opened, err := l.describe(ctx, h, clientproto.LookupRequest{Content: true})
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.unlock()
	for _, r := range h.parked {
		switch m := l.uncomparedTether(r); {
		case m == nil:
		case opened.Content == nil || *opened.Content != m.Base:
			l.failMapping(m, reasonOtherWriter)
		default:
			m.ReadOnly = false
			l.save()
		}
	}
	l.commit()
	return nil
}

// recordTetheredWrite updates the tethers on an image before a write is sent. The tether of the writing process becomes
// writable, and so keeps the right to write. Any other tether ends, unless the image is shared.
func (l *link) recordTetheredWrite(r *request) {
	for _, m := range l.state.Mapped {
		if m.hold != r.hold || !m.isTether() || m.Ended != "" {
			continue
		}
		switch own := m.Process == r.process; {
		case own && m.ReadOnly:
			m.ReadOnly = false
			l.save()
		case own, r.hold.shared:
			continue
		case slices.Contains(m.Destinations, r.process), !isAlive(m.Process): // the guest has migrated or died
			l.endTether(m)
		default:
			l.failMapping(m, reasonOtherWriter)
		}
		l.commit()
	}
}

// endTether ends a tether that its process no longer needs.
func (l *link) endTether(m *mapping) {
	l.endMapping(m, "its guest has left it")
	m.unneeded = true
}

// giveUpTether ends the tether of a process that has closed the image on purpose.
func (i *Image) giveUpTether() {
	l := i.link
	l.mu.Lock()
	defer l.unlock()
	if m := l.tetherOf(i.hold, i.process); m != nil {
		l.endTether(m)
		l.commit()
		l.releaseMappings(nil)
	}
}

// expireTethers ends the tethers of guests whose process has died. If such a guest was writing, and no other writer
// remains, the image is marked as abandoned, so that its close tells the owner that the writer has vanished.
func (l *link) expireTethers() {
	for _, m := range l.state.Mapped {
		if !m.isTether() || m.Ended != "" {
			continue
		}
		if m.hold.sessionOf(m.Process) != nil || isAlive(m.Process) {
			continue
		}
		if !m.ReadOnly && m.hold.writers == 0 {
			m.hold.abandoned = true
		}
		l.endTether(m)
	}
}

// failTethers ends the tethers on an image that has a loss.
func (l *link) failTethers(image events.ImageID, why string) {
	for _, m := range l.state.Mapped {
		if m.isTether() && m.Image.Image == image {
			l.failMapping(m, why)
		}
	}
}

// isSetback reports whether a request has failed for a temporary reason: lack of space, or a timeout.
func isSetback(err error) bool {
	if err == nil {
		return false
	}
	code := fault.CodeOf(err)
	return code == fault.NoSpace || code == fault.Timeout
}
