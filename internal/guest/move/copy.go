package move

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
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

// moveAll moves the disks with these targets, beginning with the one whose job a killed command has left.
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

// move moves one disk. It saves the intent before the copy exists, and from then on ends in [mover.finish].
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

	i := &intent{Domain: m.domain.UUID(), Stage: copying, From: location(old.Source)}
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

// finish settles a move, also after a failure or an interrupt.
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

// startCopy has a domain, the guest or its helper, copy its disk.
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
	if by != m.domain { // a helper copies
		// The guest must stay off from here on, and the hook heeds only a domain with a label.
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

// awaitCopy returns when a job has flushed a whole copy, and has little left of the guest's later writes.
func (m *mover) awaitCopy(ctx context.Context, by *hypervisor.Domain, target string, to destination) error {
	measured := time.Now() // when the destination's room last was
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

// complete waits for a copy, and then prepares the record for the switch.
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
	return m.awaitCopy(ctx, by, target, to) // the announcement took time
}

// switchRunning waits for the guest's job, pauses the guest, and pivots. [mover.settle] does the rest.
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

// copyStopped copies a disk through a helper, and changes the definition while that still keeps the guest off.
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
