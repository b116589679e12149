package guest

import (
	"context"
	"errors"
	"os"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/record"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
)

const (
	// HookTimeoutDefault is how long the hook waits for a gateway and its site. It outlasts a gateway's wait for a second
	// site that is silent.
	HookTimeoutDefault = 5 * time.Second
	// briefTimeout bounds the work with a gateway that has answered, and the waits that no start depends on.
	briefTimeout = 10 * time.Second
	dialInterval = 250 * time.Millisecond
)

// export is an image at a gateway.
type export interface {
	record.Device
	ReadOnly() bool
	Close(ctx context.Context) error
}

// dialGateway waits for a gateway and its site, until ctx ends.
func dialGateway(ctx context.Context, l Label, image string) (export, error) {
	name, err := events.ParseDirectory(l.Directory)
	if err != nil {
		return nil, err
	}
	for {
		conn, err := nbdclient.Dial(ctx, "unix", l.Gateway, l.export(name, image))
		if err == nil {
			return conn, nil
		}
		refusal, refused := errors.AsType[*nbdclient.RefusedError](err)
		refusedForGood := refused && refusal.Reply != wire.RepErrShutdown
		if refusedForGood || !wait.Sleep(ctx, dialInterval) {
			return nil, err
		}
	}
}

// withRecord calls f with the guest's record at the primary that the guest's disks would use. timeout bounds the wait
// for that primary.
func (h *hook) withRecord(ctx context.Context, timeout time.Duration, f func(context.Context, record.Device, record.Record) error) error {
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	image, _, err := h.open(dialing, record.ImageName) // a lost write leaves an earlier record, which is whole
	if err != nil {
		return h.unserved(err)
	}

	ctx, cancel = context.WithTimeout(ctx, max(h.timeout, briefTimeout))
	defer cancel()
	defer func() { _ = image.Close(ctx) }() // each write was durable when it returned
	if image.ReadOnly() {
		l := h.domain.label()
		return fault.New(fault.NotPrimary, "%s is not primary at the site of %s, and a guest runs only on a primary", l.Directory, l.Gateway)
	}
	r, err := h.read(ctx, image)
	if err != nil {
		return err
	}
	return f(ctx, image, r)
}

// read returns the record, which must be that of the hook's domain. A failure of the connection counts as unserved.
func (h *hook) read(ctx context.Context, image record.Device) (record.Record, error) {
	r, err := record.Read(ctx, image)
	if err == nil {
		return r, checkIdentity(h.domain, r)
	}
	if _, ofRecord := errors.AsType[*fault.Error](err); ofRecord {
		return r, err
	}
	return r, h.unserved(err)
}

// unserved explains a failure to reach an image. Waiting may end it, unless the image is known not to exist.
func (h *hook) unserved(cause error) error {
	l := h.domain.label()
	code := fault.NotReady
	if refusal, ok := errors.AsType[*nbdclient.RefusedError](cause); ok && refusal.Reply == wire.RepErrUnknown {
		code = fault.NotFound
	}
	if errors.Is(cause, context.DeadlineExceeded) || errors.Is(cause, os.ErrDeadlineExceeded) {
		cause = errors.New("no answer in time")
	}
	if l.Backup != "" {
		return fault.New(code, "%s uses a backup: first run `backup serve` at %s, with its scratch folder (%v)", h.domain.Name, l.Gateway, cause)
	}
	return fault.New(code, "the gateway at %s serves no primary of %s (%v)", l.Gateway, l.Directory, cause)
}

// acceptLosses ends the losses that this host's gateway remembers of the guest's earlier run, as after a forced
// fail-over. The guest now boots after a [Start], or arrives from another host, so it expects none of those writes.
// The I/O error that ends a loss was meant to alert a person, so the hook leaves a note, which [Start] reports.
func (h *hook) acceptLosses(ctx context.Context) error {
	for _, disk := range h.domain.disks(h.domain.label()) {
		if disk.Image == "" {
			continue
		}
		image, hadLoss, err := h.open(ctx, disk.Image)
		if err != nil {
			return h.unserved(err)
		}
		_ = image.Close(ctx) // it has not written
		if hadLoss {
			if err := h.files.Touch(ctx, h.permits.noteFile(lossNote)); err != nil {
				return err
			}
		}
	}
	return nil
}

// open connects to an image, and ends its losses: a loss ends when a client has got EIO and disconnects. An error that
// remains is the image's own, and its next reader gets it.
func (h *hook) open(ctx context.Context, name string) (_ export, hadLoss bool, _ error) {
	const lossesMax = 3 // lost writes and a lost right to write are a loss each
	for losses := 0; ; losses++ {
		image, err := h.dial(ctx, h.domain.label(), name)
		if err != nil {
			return nil, false, err
		}
		readErr := image.ReadAt(ctx, make([]byte, 512), 0)
		if readErr == nil {
			return image, losses > 0, nil
		}
		if losses == lossesMax {
			return image, false, nil
		}
		_ = image.Close(ctx) // it has not written
	}
}

// rewrite changes the record under its lock.
func (h *hook) rewrite(
	ctx context.Context, image record.Device, change func(context.Context, record.Record) (record.Record, error),
) error {
	if err := record.Lock(ctx, image); err != nil {
		return err
	}
	old, err := record.Read(ctx, image)
	if err != nil {
		return err
	}
	if h.permits, err = loadPermits(ctx, h.files, h.domain.UUID); err != nil {
		return err
	}
	next, err := change(ctx, old)
	if err != nil || !(update{old: old, next: next}).changes() {
		return err
	}
	return h.permits.store(ctx, image, old, next)
}
