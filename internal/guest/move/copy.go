package move

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/hints"
)

const (
	pollInterval = 100 * time.Millisecond
	roomInterval = 2 * time.Second
	// backlogMax is the most that may be left to copy while the guest is paused.
	backlogMax = 16 << 20
	// switchTimeout limits the steps that an interrupt does not end.
	switchTimeout = 2 * time.Minute
)

// moveAll moves the domain's disks with these targets to the destination, one at a time. If a killed command has left
// qemu copying a disk, it finishes the move of that disk first.
func (m *mover) moveAll(ctx context.Context, v view, targets []string, to destination) error {
	i, found, err := v.intent()
	if err != nil {
		return err
	}
	if found {
		targets = slices.DeleteFunc(targets, func(t string) bool { return t == i.target() })
		failure := m.switchRunning(ctx, i, to)
		if err := m.finish(ctx, i, failure); err != nil {
			return err
		}
	}
	for _, target := range targets {
		if err := m.move(ctx, target, to); err != nil {
			return err
		}
	}
	return nil
}

// move copies one disk to the destination, and switches the guest to the copy. Before the copy exists, it notes the
// move in the domain's metadata, so that a later command can clean up after a kill. Once that note is saved, every
// outcome passes through [mover.finish], which completes or undoes the move.
func (m *mover) move(ctx context.Context, target string, to destination) error {
	v, err := m.look(ctx)
	if err != nil {
		return err
	}
	old := diskOf(v.next, target)
	if old.Target == nil || mismatch(diskOf(v.live, target), old) != "" {
		return fault.New(fault.Busy, "the disk %s has changed meanwhile: run the command again", target)
	}
	if err := m.checkDomain(ctx); err != nil { // the earlier disks may have taken hours
		return err
	}

	i := &intent{Domain: m.domain.UUID(), Stage: copying, From: guest.DiskLocation(old.Source)}
	if i.Copy, i.disk, err = to.choose(ctx, old, v.state.Active()); err != nil {
		return err
	}
	if i.DiskXML, err = i.disk.Marshal(); err != nil {
		return err
	}
	if err := m.saveDurably(ctx, i); err != nil {
		return err
	}

	if !v.state.Active() {
		err = m.copyStopped(ctx, old, i, to)
		return m.finish(ctx, i, err)
	}
	if err = m.startCopy(ctx, m.domain, target, i, to); err == nil {
		err = m.switchRunning(ctx, i, to)
	}
	return m.finish(ctx, i, err)
}

// finish completes or undoes the move of a disk that i describes, even if ctx has ended. failure is the error of the
// steps so far, or nil. finish returns nil only if the guest has switched to the copy.
func (m *mover) finish(ctx context.Context, i *intent, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), switchTimeout)
	defer cancel()
	switch result, err := m.settle(ctx, i); {
	case err != nil && i.Resume:
		return fmt.Errorf("%w; %s may be paused, with all its writes: do not resume it by hand, but run this command again", err, m.Domain)
	case err != nil:
		return fmt.Errorf("%w; the guest has all its writes, and the same command goes on", cmp.Or(failure, err))
	case result != switched:
		return fmt.Errorf("%s stays on %s: %w", i.target(), i.From, cmp.Or(failure, m.jobEnded()))
	}
	return nil
}

func (m *mover) jobEnded() error {
	return fault.New(fault.NotReady, "qemu has ended the copy, because it was stopped or could not read or write: see `%s` and the gateway's log, and run the command again",
		hints.Command("status"))
}

// startCopy prepares the copy at the destination, and starts the qemu job that fills it from the disk at target. by is
// the domain whose qemu copies: the guest if it runs, and otherwise a temporary helper domain that has the guest's disk
// attached.
func (m *mover) startCopy(ctx context.Context, by *hypervisor.Domain, target string, i *intent, to destination) error {
	size, err := by.DiskSize(ctx, target)
	if err != nil {
		return err
	}
	exists, err := to.create(ctx, i, size.Capacity)
	if err != nil {
		return err
	}
	if err := m.saveDurably(ctx, i); err != nil {
		return err
	}
	if image, isImage := i.image(); isImage { // no definition has it yet
		if err := m.Host.Grant(ctx, by.UUID(), image, false); err != nil {
			return err
		}
	}
	if by != m.domain { // a helper copies
		// The guest must stay off from here on. libvirt's hook refuses its start while the helper exists, but only if
		// the domain is labelled as protected, so announce gives a new guest its label now.
		if err := to.announce(ctx, copying); err != nil {
			return err
		}
		if err := m.checkStopped(ctx); err != nil {
			return err
		}
	}
	err = by.StartCopy(ctx, target, hypervisor.BlockCopy{To: i.DiskXML, Exists: exists, Bandwidth: m.Bandwidth})
	return m.explainAccess(ctx, err)
}

// awaitCopy waits until qemu's job has copied and flushed the whole disk, and at most [backlogMax] bytes of the guest's
// later writes are left to copy. by is the domain whose qemu copies. It fails if the job ends, or the destination runs
// out of room.
func (m *mover) awaitCopy(ctx context.Context, by *hypervisor.Domain, target string, to destination) error {
	measured := time.Now() // when the destination's free space was last checked
	for {
		job, err := by.BlockJob(ctx, target)
		if err != nil {
			return err
		}
		live, err := by.Describe(ctx, hypervisor.Live)
		if err != nil {
			return err
		}
		switch mirror := diskOf(live, target).Mirror; {
		case !job.Exists || mirror == nil:
			return m.jobEnded()
		case mirror.Ready == "yes" && job.Total <= job.Done+backlogMax:
			m.Progress.Update(job.Total, job.Total)
			return nil
		case job.Done < job.Total:
			m.Progress.Update(job.Done, job.Total)
		}

		if time.Since(measured) > roomInterval {
			if room, err := to.room(ctx); err == nil && room == 0 { // a site that restarts is no reason to give up
				return fault.New(fault.NoSpace, "%s has no more room", to)
			}
			measured = time.Now()
		}
		if !wait.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// complete waits until the copy of a disk is ready for the guest to switch to it. In between, it lifts the job's
// bandwidth limit, and updates the guest's record for the coming switch. by is the domain whose qemu copies.
func (m *mover) complete(ctx context.Context, by *hypervisor.Domain, target string, i *intent, to destination) error {
	m.Progress.Begin(fmt.Sprintf("copying %s to %s", i.target(), i.Copy))
	if err := m.awaitCopy(ctx, by, target, to); err != nil {
		return err
	}
	if err := by.SetJobBandwidth(ctx, target, 0); err != nil { // zero lifts the limit
		return err
	}
	if err := to.announce(ctx, switching); err != nil {
		return err
	}
	// The guest may have written more during the announcement, so wait until qemu has copied that too.
	return m.awaitCopy(ctx, by, target, to)
}

// switchRunning waits until qemu has copied a running guest's disk, pauses the guest, and tells qemu to use the copy
// from now on (a pivot). The guest stays paused. The caller must then call [mover.settle], which makes the new
// definition durable and resumes the guest.
func (m *mover) switchRunning(ctx context.Context, i *intent, to destination) error {
	if err := to.announce(ctx, copying); err != nil {
		return err
	}
	// A killed command may have left the job with another limit.
	if err := m.domain.SetJobBandwidth(ctx, i.target(), m.Bandwidth); err != nil {
		return err
	}
	if err := m.complete(ctx, m.domain, i.target(), i, to); err != nil {
		return err
	}
	state, err := m.domain.State(ctx)
	if err != nil {
		return err
	}

	// From here on, an interrupt does not end the switch.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), switchTimeout)
	defer cancel()
	i.Stage = switching
	i.Resume = state == hypervisor.Running
	if err := m.save(ctx, i); err != nil {
		return err
	}
	if i.Resume {
		if err := m.domain.Suspend(ctx); err != nil { // qemu also flushes the old disk
			return err
		}
	}
	return m.domain.Pivot(ctx, i.target())
}

// copyStopped copies a stopped guest's disk, and then points the guest's definition to the copy. A temporary helper
// domain does the copying. The helper still exists when the definition changes, and libvirt's hook refuses to start the
// guest for as long as it does.
func (m *mover) copyStopped(ctx context.Context, old disk, i *intent, to destination) error {
	helper, err := m.startHelper(ctx, old)
	if err != nil {
		return fmt.Errorf("open the disk: %w", err)
	}
	if err := m.startCopy(ctx, helper, helperTarget, i, to); err != nil {
		return err
	}
	if err := m.complete(ctx, helper, helperTarget, i, to); err != nil {
		return err
	}
	if err := m.checkStopped(ctx); err != nil {
		return err
	}
	return m.define(context.WithoutCancel(ctx), i.disk) // this commits the move
}

func (m *mover) checkStopped(ctx context.Context) error {
	state, err := m.domain.State(ctx)
	if err == nil && state.Active() {
		return fault.New(fault.Busy, "%s was started meanwhile: run the command again", m.Domain)
	}
	return err
}
