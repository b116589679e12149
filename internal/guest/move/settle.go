package move

import (
	"context"
	"errors"
	"path"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
)

// settle ends the move of a disk that i describes, wherever the move has stopped, and may be repeated. If the guest has
// switched to the copy, settle makes that durable in the definition. If the guest has never used the copy, settle
// removes the copy. In doubt, it keeps the copy and warns. In each case, the guest may run again afterwards. The
// package's comment has a table of the cases.
func (m *mover) settle(ctx context.Context, i *intent) (outcome, error) {
	result, err := m.conclude(ctx, i)
	if err != nil {
		return result, err
	}

	switch result {
	case switched, unnoticed:
		if err := m.define(ctx, i.disk); err != nil {
			return result, err
		}
	case abandoned:
		// Record that the guest has never used the copy. Otherwise, once the guest is resumed, a repeated call would find
		// the outcome doubtful.
		i.Stage = copying
	case doubtful:
	}
	if err := m.save(ctx, i); err != nil { // this makes the definition durable, and so commits a switch
		return result, err
	}
	if err := m.unblock(ctx, i); err != nil {
		return result, err
	}

	switch result {
	case unnoticed:
		return result, fault.New(fault.Busy, "libvirt was interrupted, and has missed that %s has moved to %s. The guest has all its writes, "+
			"and its definition is corrected. Do not save or migrate it: shut it down when convenient, and run this command again", i.target(), i.Copy)
	case switched:
		m.result.Moved = append(m.result.Moved, Moved{Target: i.target(), From: i.From, To: i.Copy})
		m.unmap(ctx, i.From)
		m.markOld(ctx, i)
	case doubtful:
		m.unmap(ctx, guest.DiskLocation(i.disk.Source))
		m.warnf("an interrupted move has left %s. It has no writes that the guest lacks, unless you resumed the guest or changed its disks by hand: otherwise remove it", i.Copy)
	case abandoned:
		if err := m.discard(ctx, i); err != nil {
			return result, err
		}
	}
	return result, m.forget(ctx)
}

// markOld notes at the host that the guest has moved from its old disk to an image. libvirt's hook can then refuse an
// old definition that would start the guest on that outdated disk. qemu has closed the old disk by now.
func (m *mover) markOld(ctx context.Context, i *intent) {
	movedOut := path.IsAbs(i.Copy)
	if movedOut || i.disk.ReadOnly != nil { // a disk that the guest cannot change does not go stale
		return
	}
	if err := m.Host.MarkOldDisk(ctx, m.domain, i.From); err != nil {
		m.warnf("the hook cannot refuse a new domain %s on %s (%v): remove that disk once the guest works", m.Domain, i.From, err)
	}
}

// conclude ends qemu's copy job for the move that i describes, if the job still runs. It then finds out whether the
// guest is on its old disk or on the copy.
func (m *mover) conclude(ctx context.Context, i *intent) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, switchTimeout)
	defer cancel()
	v, err := m.look(ctx)
	if err != nil {
		return "", err
	}
	if i.hasJob(v) {
		if err := m.endJob(ctx, i.target()); err != nil {
			return "", err
		}
		if v, err = m.look(ctx); err != nil {
			return "", err
		}
	}

	// libvirt may have missed the pivot, which is qemu's switch to the copy. So if libvirt still names the old disk, ask
	// qemu whether it really uses that disk.
	usesNamedSource := true
	live := diskOf(v.live, i.target())
	if v.state.Active() && i.Stage == switching && guest.DiskLocation(live.Source) == i.From {
		usesNamedSource, err = m.domain.UsesSource(ctx, live.Source.Index)
	}
	return i.outcome(v, !usesNamedSource), err
}

// endJob aborts a job, or waits for it if it is already pivoting.
func (m *mover) endJob(ctx context.Context, target string) error {
	for {
		refusal := m.domain.AbortJob(ctx, target)
		if job, err := m.domain.BlockJob(ctx, target); err != nil || !job.Exists {
			return err
		}
		if !wait.Sleep(ctx, pollInterval) {
			return errors.Join(context.Cause(ctx), refusal)
		}
	}
}

// unblock lets the guest run or start again after the move of a disk. If the move may have paused the guest (i.Resume),
// it resumes the guest. Otherwise it destroys the temporary helper domain, whose existence keeps a stopped guest from
// starting.
func (m *mover) unblock(ctx context.Context, i *intent) error {
	if !i.Resume {
		return m.stopHelper(ctx)
	}
	state, err := m.domain.State(ctx)
	if state == hypervisor.Paused {
		err = m.domain.Resume(ctx)
	}
	if err != nil {
		return err
	}
	i.Resume = false
	return m.save(ctx, i)
}

// discard removes a copy that the guest has never used.
func (m *mover) discard(ctx context.Context, i *intent) error {
	image, isImage := i.image()
	if !isImage {
		return m.discardFile(ctx, i)
	}
	if err := m.Host.Revoke(ctx, m.domain.UUID(), image); err != nil { // the name may go to another guest's disk
		return err
	}
	m.unmap(ctx, guest.DiskLocation(i.disk.Source))
	return m.discardImage(ctx, i)
}

// unmap removes the device at a location, if that is one of `tidemark map`.
func (m *mover) unmap(ctx context.Context, location string) {
	image, mapped := strings.CutPrefix(location, device.LinksDefault+"/")
	if !mapped {
		return
	}
	err := errors.New("it is at another host")
	if m.Host.Conn.Local() {
		err = guest.Mapper(m.Host.Gateway).Unmap(ctx, image)
	}
	if fault.Ignore(fault.NotFound, err) != nil {
		m.warnf("%s may still be mapped (%v): `unmap` removes its device", image, err)
	}
}
