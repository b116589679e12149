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
	"tidemark/internal/proto/deviceproto"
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

// dialGateway opens an image of the label's directory over NBD, at the label's socket. While the gateway or its site is
// unavailable, it tries again until ctx ends. Any other refusal by the gateway is final.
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

// withRecord reads the guest's record, and calls f with the record and its open image. It reads through the guest's
// gateway, and so from the primary that the guest's disks would use. timeout bounds the wait for that primary.
func (h *hook) withRecord(ctx context.Context, timeout time.Duration, f func(context.Context, record.Device, record.Record) error) error {
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// Whether the record's image has lost writes is ignored, because a lost write leaves an earlier, complete record.
	image, _, err := h.open(dialing, record.ImageName)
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

// read returns the record in image, and fails if the record belongs to another domain than the hook's. A failure of the
// connection is reported as a gateway that serves no primary, which waiting may cure.
func (h *hook) read(ctx context.Context, image record.Device) (record.Record, error) {
	r, err := record.Read(ctx, image)
	if err == nil {
		return r, checkIdentity(h.domain, r)
	}
	// An error with a fault code is about the record itself. Any other comes from the connection.
	if _, ofRecord := errors.AsType[*fault.Error](err); ofRecord {
		return r, err
	}
	return r, h.unserved(err)
}

// unserved words the error for an image that the hook cannot reach through the gateway. The code is [fault.NotReady],
// which means that waiting may help, or [fault.NotFound] if the server says that the image does not exist.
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

// acceptLosses clears the losses that this host's gateway remembers for the guest's disks. A loss means that writes of
// an earlier run are gone, as after a forced fail-over, and it gives the disk's next client I/O errors. The guest now
// boots after a [Start], or arrives from another host, so it expects none of those writes. The errors were meant to
// alert a person, so the hook leaves a note, which [Start] turns into a warning.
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

// open connects to an image at the gateway, and clears the image's losses. A loss is the gateway's memory of lost
// writes, and makes requests fail. So open reads one sector. If that fails, it accepts the loss, and
// reconnects. hadLoss reports whether reconnecting has cured a failure. An error that persists is no
// loss: the image is then returned all the same, and its next reader gets the error.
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
		// The next read shows the result. A gateway of release 0.6.0 refuses this, and has taken the read for it.
		l := h.domain.label()
		_, _ = h.ask(ctx, l.Gateway, deviceproto.Request{Verb: deviceproto.Accept, Image: l.Directory + "/" + name})
	}
}

// rewrite locks the guest's record in image, reads the record and the host's permits again, and stores what change
// makes of the record. It writes no record if change alters nothing.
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
