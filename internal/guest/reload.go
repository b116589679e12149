package guest

// libvirt cannot change the error policy of a running guest, but it can change that of a saved one. So a reload takes these
// steps, and a second one continues after any of them:
//
//  1. It leaves a note at the host, which tells its saved memory from what an operator has saved.
//  2. libvirt saves the memory. That goes on if the command is killed, and the guest runs on if it fails.
//  3. The saved XML gets the policy.
//  4. libvirt restores the memory, and keeps it if that fails.
//  5. The note is removed. The hook does that too, at any start.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/hints"
)

// transitTimeout limits the wait for a save or a restore that libvirt has under way.
const transitTimeout = 30 * time.Minute

// The outcomes of [Reload], besides [Failed].
const (
	Reloaded    Outcome = "reloaded"
	WouldReload Outcome = "would_reload" // in a dry run
	NotExposed  Outcome = "not_exposed"
	Refused     Outcome = "refused" // nothing was changed
)

// ReloadOptions say how a guest is reloaded.
type ReloadOptions struct {
	DryRun bool
	// Anyway reloads a guest that is not exposed too.
	Anyway bool
	// Announce is called once the checks have passed, before anything changes.
	Announce func(ReloadResult)
}

// ReloadResult is what [Reload] has done, or would do.
type ReloadResult struct {
	Domain    string  `json:"domain"`
	Directory string  `json:"directory,omitempty"`
	Outcome   Outcome `json:"result"`
	ReloadCost
	// Interrupted is set if an earlier reload has saved the guest.
	Interrupted   bool         `json:"interrupted,omitempty"`
	NewGeneration bool         `json:"new_generation_id,omitempty"`
	PausedSeconds float64      `json:"paused_seconds,omitempty"`
	Warnings      []prose.Text `json:"warnings,omitempty"`
	Error         prose.Text   `json:"error,omitempty"`
}

// ReloadCost is what a reload takes.
type ReloadCost struct {
	MemoryBytes     uint64  `json:"memory_bytes,omitempty"` // which it needs on the host's disk meanwhile
	EstimateSeconds float64 `json:"estimated_pause_seconds,omitempty"`
}

// reloadable is a domain with its host and its site.
type reloadable interface {
	look(ctx context.Context) (reloadState, error)
	// check fails unless a running guest can be saved and restored.
	check(ctx context.Context, live domain) (ReloadCost, error)
	setNote(ctx context.Context, present bool) error
	Save(ctx context.Context) error
	SetSavedXML(ctx context.Context, xml string) error
	Start(ctx context.Context) error
}

// reloadState is a domain at one moment.
type reloadState struct {
	// domain is the one that runs, or else the one that is saved, or else the definition.
	domain
	state      hypervisor.State
	inTransit  bool  // libvirt is saving or restoring it
	saved      bool  // it has saved memory
	unreadable error // why that memory cannot be restored
}

// needsReload reports whether a guest must be saved and restored to get the error policy that pauses it. That is so if
// it runs, and is exposed or is wanted anyway. It fails for a guest that must be left
// alone, such as one that is paused or that another command has saved. It must not be called for a guest that a reload
// has saved, because it would take that save for another command's.
func (s reloadState) needsReload(anyway bool) (bool, error) {
	switch {
	case s.state == hypervisor.Paused && s.saved:
		return false, fault.New(fault.Busy, "%s is paused, perhaps by a restore that has not finished: `%s` lets it run",
			s.Name, s.virsh("resume"))
	case !s.exposed() && !anyway, s.state == hypervisor.Stopped && !s.saved:
		return false, nil
	case s.state == hypervisor.Running:
		return true, nil
	case s.state == hypervisor.Stopped:
		return false, fault.New(fault.Busy, "%s was saved by another command, and is left alone: restore it with `%s`, and repeat this one",
			s.Name, s.virsh("start"))
	}
	return false, fault.New(fault.Busy, "%s is %s, and is left alone: repeat the command when it runs", s.Name, s.state)
}

// checkRestorable fails unless a stopped guest has saved memory that libvirt can read. Without that memory, a start
// would boot the guest, which a reload must never do.
func (s reloadState) checkRestorable() error {
	switch {
	case !s.saved:
		return fmt.Errorf("%s has stopped during a reload, and has no saved memory: `%s` boots it", s.Name, s.virsh("start"))
	case s.unreadable != nil:
		return fmt.Errorf("%s is off, and libvirt cannot read its saved memory (%w): repeat the command if that passes, or boot it without that memory with `%s`",
			s.Name, s.unreadable, s.virsh("start", "--force-boot"))
	}
	return nil
}

// virsh returns a virsh command for the domain, as a hint for the operator.
func (d domain) virsh(command ...string) string {
	return prose.Words(slices.Concat([]string{"virsh"}, command, []string{d.Name})...)
}

// reloader is the reload of one guest.
type reloader struct {
	guest   reloadable
	options ReloadOptions
	noted   bool // an earlier reload has left its note

	before domain // as it ran, or was saved
	result ReloadResult
}

// run reloads the guest if its disks lack the error policy that pauses it: it saves the guest's memory, and restores it
// with that policy. If an earlier reload was interrupted, run finishes that one. When run refuses the guest, it leaves
// r.result.Outcome as the caller has set it.
func (r *reloader) run(ctx context.Context) error {
	continuing := r.noted && !r.options.DryRun // this call takes over from an interrupted reload
	s, err := r.look(ctx, continuing)
	if err != nil {
		return err
	}
	r.before = s.domain
	r.result.Directory = s.label().Directory

	if r.noted && (s.state == hypervisor.Stopped || s.inTransit) {
		return r.finishInterrupted(ctx, s)
	}
	if continuing {
		if err := r.guest.setNote(ctx, false); err != nil {
			return err
		}
	}

	switch needed, err := s.needsReload(r.options.Anyway); {
	case err != nil:
		return err
	case needed:
		return r.reload(ctx, s.domain)
	case continuing && s.state == hypervisor.Running: // libvirt has restored it by itself
		r.result.Outcome = Reloaded
		r.result.Interrupted = true
	default:
		r.result.Outcome = NotExposed
	}
	return nil
}

// look returns the guest's state. If the parameter settled is true, it first waits until libvirt has finished any save
// or restore of the guest.
func (r *reloader) look(ctx context.Context, settled bool) (reloadState, error) {
	deadline := time.Now().Add(transitTimeout)
	for {
		s, err := r.guest.look(ctx)
		switch {
		case err != nil, !s.inTransit, !settled:
			return s, err
		case time.Now().After(deadline):
			return s, fault.New(fault.Timeout, "libvirt is still saving or restoring %s: see `%s`", s.Name, s.virsh("domjobinfo"))
		case !wait.Sleep(ctx, statePollInterval):
			return s, context.Cause(ctx)
		}
	}
}

// announce tells the caller what the reload will do, and reports whether it goes on. A dry run ends here.
func (r *reloader) announce() bool {
	// If the guest has a generation ID, libvirt gives it a new one at every restore.
	r.result.NewGeneration = r.before.GenerationID != nil
	r.options.Announce(r.result)
	if r.options.DryRun {
		r.result.Outcome = WouldReload
	}
	return !r.options.DryRun
}

// finishInterrupted restores a guest that an interrupted reload has saved, or that libvirt is still saving or
// restoring.
func (r *reloader) finishInterrupted(ctx context.Context, s reloadState) error {
	r.result.Interrupted = true
	if s.state == hypervisor.Stopped {
		if err := s.checkRestorable(); err != nil {
			return r.giveUp(ctx, s, err)
		}
	}
	if !r.announce() {
		return nil
	}
	return r.restore(context.WithoutCancel(ctx), nil)
}

// giveUp ends a reload as failed, and returns the cause. It removes the host's note of the unfinished reload, unless
// the guest has saved memory: a later reload restores that memory only if it finds the note.
func (r *reloader) giveUp(ctx context.Context, s reloadState, cause error) error {
	r.result.Outcome = Failed
	if s.saved || r.options.DryRun {
		return cause
	}
	return errors.Join(cause, r.guest.setNote(ctx, false))
}

// reload saves a running guest's memory, and restores it with the error policy that pauses the guest. Before the save,
// it checks that both steps can work, and leaves a note at the host by which a later call can finish an interrupted
// reload.
func (r *reloader) reload(ctx context.Context, live domain) (err error) {
	if r.result.ReloadCost, err = r.guest.check(ctx, live); err != nil {
		return err
	}
	if !r.announce() {
		return nil
	}
	if err := r.guest.setNote(ctx, true); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // Ctrl-C must not leave the guest off

	// The checks took time, so the guest may have stopped since.
	if s, err := r.guest.look(ctx); err != nil || s.state != hypervisor.Running {
		if err == nil {
			err = fault.New(fault.Busy, "%s no longer runs, and is left alone", live.Name)
		}
		return errors.Join(err, r.guest.setNote(ctx, false))
	}

	began := time.Now()
	failure := r.guest.Save(ctx)
	if failure != nil {
		failure = fmt.Errorf("libvirt cannot save it (%w): %s", failure, shutDownInstead)
	}
	if err = r.restore(ctx, failure); err == nil {
		r.result.PausedSeconds = time.Since(began).Seconds()
	}
	return err
}

// restore gives a saved guest the error policy that pauses it, and starts it from its saved memory. It asks libvirt for
// the guest's state before each step, because a failed call may have taken effect, and because the host's watcher may
// start the guest too. failure is an earlier error, such as that of the save, or nil. It is reported if the guest ends
// up without the policy.
func (r *reloader) restore(ctx context.Context, failure error) error {
	r.result.Outcome = Failed
	var refusal error // of the last start
	began := time.Now()
	for {
		s, err := r.look(ctx, true)
		if err != nil {
			return prose.Errorf("%s may be off, with its memory saved: %w. `%s` finishes the reload", r.result.Domain, err, r.command())
		}
		if s.state.Active() {
			return r.conclude(ctx, s, failure)
		}
		if err := s.checkRestorable(); err != nil {
			return r.giveUp(ctx, s, errors.Join(err, failure, refusal))
		}
		if refusal != nil && (!isNotYet(refusal) || time.Since(began) > launchTimeout) {
			return prose.Errorf("%s is off, and its saved memory is intact, but the restore has failed: %s. Remove the cause and run `%s`, or boot it without that memory with `%s`",
				s.Name, startFailure(refusal), r.command(), s.virsh("start", "--force-boot"))
		}

		if s.exposed() {
			// If the policy cannot be set, the guest is started without it, because that is better than leaving it off.
			if err := r.guest.SetSavedXML(ctx, reloadedXML(s.text)); err != nil {
				failure = fmt.Errorf("libvirt refuses the policy for its saved memory (%w): %s", err, shutDownInstead)
			}
		}
		if refusal = r.guest.Start(ctx); refusal != nil {
			wait.Sleep(ctx, launchInterval)
		}
	}
}

func (r *reloader) command() prose.Text { return hints.Reload(r.result.Domain).Text() }

// conclude ends the reload of a guest that is running or paused again. It fails if a restart of the gateway would still
// give the guest I/O errors. failure is the reason for that, if one is known.
func (r *reloader) conclude(ctx context.Context, s reloadState, failure error) error {
	if err := r.guest.setNote(ctx, false); err != nil {
		r.result.Warnings = append(r.result.Warnings, prose.Sprintf("the note of the reload of %s remains: %v", s.Name, err))
	}
	if failure != nil && r.options.Anyway && !s.exposed() {
		return failure
	}
	if s.exposed() {
		failure = cmp.Or(failure, errors.New("another command has restored it too early: repeat this one"))
		return fault.New(fault.Busy, "%s is %s, and is still exposed, because %w", s.Name, s.state, failure)
	}
	r.result.Outcome = Reloaded
	return nil
}

// reloadedXML returns a saved domain's XML with the error policy that pauses the guest. libvirt validates the new XML
// before the hook runs. So the result also has the correction that the hook would otherwise make at the restore.
func reloadedXML(saved string) string {
	text := withPolicy(saved, policyStop)
	return cmp.Or(HookCall{Operation: "restore", XML: text}.Amended(), text)
}
