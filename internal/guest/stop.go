package guest

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
)

const (
	shutdownTimeoutDefault = 5 * time.Minute
	// shutdownInterval is the pause between requests to shut down, which a guest misses while it boots.
	shutdownInterval  = 5 * time.Second
	statePollInterval = 100 * time.Millisecond
)

// ErrStillRunning means that [Stop] has left a guest running.
var ErrStillRunning = errors.New("has not shut down")

// StopOptions say how a guest is stopped.
type StopOptions struct {
	// Timeout is how long the guest may take to shut down. After that it is left running. Zero: 5 minutes.
	Timeout time.Duration
	// Destroy cuts the power instead.
	Destroy bool
	// Abandon is for a forced fail-over. It cuts the power, needs no site, and writes to none.
	Abandon bool
	// OnlyIfOff refuses a guest that is not off already.
	OnlyIfOff bool
}

// Stop stops the guest of a directory at a host, updates the guest's record, and gives up the host's permit. After
// that, only [Start] can start the guest again. Stop succeeds if the host does not have the guest, and may be repeated.
func Stop(ctx context.Context, site Site, host Host, name events.DirectoryName, o StopOptions) error {
	domains, err := host.domains(ctx)
	for _, d := range domains {
		switch {
		case !d.belongsTo(name):
		case o.OnlyIfOff && d.state.Active():
			err = errors.Join(err, fault.New(fault.Busy, "%s has been started meanwhile: repeat the command", d.Name))
		case o.Abandon: // the permit goes first, so that libvirt's hook writes nothing to the site when qemu ends
			err = errors.Join(err, host.dropPermits(ctx, d.UUID), d.handle.DestroyHung(ctx))
		default:
			err = errors.Join(err, stop(ctx, site, host, name, d, o))
		}
	}
	return err
}

// stop powers a guest off, revokes the permit in the guest's record at the site, and removes the host's permits. It
// skips the record if the guest now belongs to another site or host, or if the domain has vanished with its qemu.
func stop(ctx context.Context, site Site, host Host, name events.DirectoryName, d defined, o StopOptions) error {
	dir, err := site.find(ctx, name)
	if err != nil {
		return err
	}
	r, err := dir.read(ctx)
	if err != nil {
		return err
	}
	if r.Phase != record.Protected { // Start refuses such a guest, so it could not be started again
		return fault.New(fault.Busy, "%s is left alone, because its state is %q: finish `guest protect` or `guest release` first", d.Name, r.Phase)
	}
	if err := powerOff(ctx, d, o); err != nil {
		return err
	}

	if _, err = dir.checkPrimary(ctx); err == nil {
		err = dir.update(ctx, host, d.handle, func(r *record.Record) { // a permit without a token lets no host run the guest
			r.Permit = record.Permit{Epoch: r.Permit.Epoch + 1, Host: r.Permit.Host}
		})
	}
	code := fault.CodeOf(err)
	belongsElsewhere := code == fault.NotPrimary || code == fault.Fenced
	wasTransient := errors.Is(err, hypervisor.ErrNotFound)
	if err != nil && !belongsElsewhere && !wasTransient {
		return err
	}

	if err := host.dropPermits(ctx, d.UUID); err != nil {
		return err
	}
	// The guest may have been started again between the first powerOff and the removal of its permit.
	return powerOff(ctx, d, o)
}

// powerOff asks a guest to shut down until it is off, or cuts its power if the options say so.
func powerOff(ctx context.Context, d defined, o StopOptions) error {
	if o.Destroy {
		return d.handle.Destroy(ctx)
	}
	timeout := cmp.Or(o.Timeout, shutdownTimeoutDefault)
	var asked time.Time
	deadline := time.Now().Add(timeout)
	for {
		switch state, err := d.handle.State(ctx); {
		case errors.Is(err, hypervisor.ErrNotFound), state == hypervisor.Stopped:
			return nil
		case err != nil:
			return err
		case state == hypervisor.Crashed:
			return d.handle.Destroy(ctx)
		case time.Now().After(deadline):
			return fault.New(fault.Timeout, "%s %w within %s, and is still %s: stop it, and repeat the command",
				d.Name, ErrStillRunning, timeout, state)
		case state == hypervisor.Running && time.Since(asked) >= shutdownInterval:
			asked = time.Now()
			// The error is ignored, because the guest's agent may be shut down before it answers. The state shows the result.
			_ = d.handle.Shutdown(ctx)
		}
		if !wait.Sleep(ctx, statePollInterval) {
			return ctx.Err()
		}
	}
}

// CloseTimeout is how long a site may take to learn that a stopped guest's disks are closed.
const CloseTimeout = 5 * time.Second

// WhileBusy calls request again, for up to [CloseTimeout], while it fails with [fault.Busy]. It is for requests that need a guest's
// disks to be closed.
func WhileBusy(ctx context.Context, request func() error) error {
	for began := time.Now(); ; {
		err := request()
		if fault.CodeOf(err) != fault.Busy || time.Since(began) > CloseTimeout || !wait.Sleep(ctx, statePollInterval) {
			return err
		}
	}
}
