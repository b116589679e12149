package device

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/deviceproto"
)

const (
	// exitTimeout is how long a helper gets to end after its device has gone.
	exitTimeout = 5 * time.Second
	// gatewayAwayTimeout is how long an unmap waits for a gateway that does not listen, as during its restart.
	gatewayAwayTimeout = 3 * time.Second
	// releaseTimeout is how long an unmap waits for a gateway that listens, and for its owner.
	releaseTimeout = 30 * time.Second
	// undoTimeout bounds the undoing of a map that has failed.
	undoTimeout = 3 * time.Second
)

// Map implements [Mapper]. It returns the image's existing block device if that suits the request. Otherwise it starts
// a helper, the process that creates and serves a new device.
func (h Host) Map(ctx context.Context, req Request) (_ Device, err error) {
	name, err := events.ParseImage(req.Image)
	if err != nil {
		return Device{}, fault.New(fault.Usage, "%w", err)
	}
	req.Image = name.String()
	req.ReadOnly = req.ReadOnly || name.Snapshot != ""
	if h, err = h.withDefaults(); err != nil {
		return Device{}, err
	}

	locked, err := lock(ctx, h.State, req.Image)
	if err != nil {
		return Device{}, err
	}
	defer locked.Close()
	all, err := readRecords(h.State, "")
	if err != nil {
		return Device{}, err
	}
	for _, r := range all {
		if r.formerPath != "" { // r's device is gone, and the new device may get the path to which r's link still points
			h.unlinkDead(ctx, r)
		}
	}

	// A record without a path is a leftover, either of a Map that was killed or of a device that is gone.
	all = filter(all, func(r *record) bool { return r.Image == req.Image })
	for _, r := range filter(all, func(r *record) bool { return r.Path == "" }) {
		h.undo(ctx, r)
	}
	mapped := filter(all, func(r *record) bool { return r.Path != "" })
	switch r, err := reusable(mapped, req, h.Gateway); {
	case err != nil:
		return Device{}, err
	case r != nil:
		return r.Device, nil
	}

	r := &record{
		ID: rand.Text(), Created: time.Now(), Folder: h.State, Links: h.Links, Unattended: req.Unattended, Wanted: req.Wanted,
		Device: Device{
			Image: req.Image, Link: filepath.Join(h.Links, req.Image), ReadOnly: req.ReadOnly, Driver: h.Driver, Gateway: h.Gateway,
			State: Waiting, Reason: "it is being mapped",
		},
	}
	result, err := h.startHelper(ctx, r, locked)
	if err = cmp.Or(err, result.Error.err()); err != nil {
		poll(context.WithoutCancel(ctx), exitTimeout, func() bool { return !r.hasHelper() })
		r.observe()
		h.undo(ctx, r)
		return Device{}, cmp.Or(interrupted(ctx), err)
	}
	for _, w := range result.Warnings {
		h.Log.Warn("a device has a limitation", "image", r.Image, "what", w.What, "error", w.Error)
	}
	return result.Device, nil
}

// unlinkDead makes the image's symbolic link stop pointing to a device whose helper process has ended. The kernel
// reuses device numbers, so the link could otherwise lead to the device of another image.
func (h Host) unlinkDead(ctx context.Context, r *record) {
	if err := r.relink(ctx); err != nil {
		h.Log.Warn("the link of a dead device stays", "link", r.Link, "error", err)
	}
}

// interrupted returns the error of ctx if ctx was canceled, and otherwise nil. It ignores a timeout, because the helper
// process then reports an error that says more.
func interrupted(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	return nil
}

// startHelper saves the record of a new device, starts the helper process that will serve the device, and returns the
// helper's report on whether it has created the device. locked is the file that holds the image's lock, and the helper
// inherits it.
func (h Host) startHelper(ctx context.Context, r *record, locked *os.File) (result report, err error) {
	if len(h.Helper) == 0 {
		program, err := os.Executable()
		if err != nil {
			return result, err
		}
		h.Helper = []string{program, "map", "helper"}
	}
	log, err := os.OpenFile(r.file(".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return result, err
	}
	defer log.Close()
	if err := unix.Flock(int(log.Fd()), unix.LOCK_EX); err != nil { // the helper inherits this lock, which shows that it runs
		return result, err
	}
	if err := r.save(); err != nil {
		return result, err
	}

	// The image's name is an argument only so that ps shows it. The helper reads its record from standard input.
	cmd := exec.Command(h.Helper[0], append(slices.Clone(h.Helper[1:]), r.Image)...)
	cmd.Dir = "/"
	cmd.Stderr = log
	cmd.ExtraFiles = []*os.File{locked}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	orders, reports, err := startWithPipes(cmd)
	if err != nil {
		return result, fmt.Errorf("start the device's helper: %w", err)
	}
	defer func() { go cmd.Wait() }() //nolint:errcheck // it only collects the process, whenever that ends

	err = json.NewEncoder(orders).Encode(r)
	stopWatching := context.AfterFunc(ctx, func() { _ = orders.Close() }) // that makes the helper give up
	defer stopWatching()
	if err == nil {
		err = json.NewDecoder(reports).Decode(&result)
	}
	if err != nil {
		said, _ := os.ReadFile(r.file(".log")) // it only adds to the message
		return result, fmt.Errorf("the device's helper has ended (%w): %.500s", err, said)
	}
	return result, nil
}

// startWithPipes starts a command, and returns its standard input and output.
func startWithPipes(cmd *exec.Cmd) (io.WriteCloser, io.Reader, error) {
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, errors.Join(err, in.Close())
	}
	return in, out, cmd.Start()
}

// undo cleans up after a map that has failed, or after a device that is gone. It removes the block device if there is
// one, the mapping at the gateway, the symbolic link and the record. It does not wait for an unreachable gateway,
// because that gateway later ends the mapping by itself.
func (h Host) undo(ctx context.Context, r *record) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	err := r.removeDevice(ctx)
	if err == nil {
		_, _, _ = ask(ctx, r.Gateway, r.request(deviceproto.Unmap))
		err = errors.Join(r.relink(ctx), r.remove())
	}
	if err != nil {
		h.Log.Warn("the remains of a device stay", "image", r.Image, "error", err)
	}
}

// Unmap implements [Mapper]. It removes the block device, and then tells the gateway to release the image. If the
// gateway does not confirm the release, or if the image may lack writes, Unmap only logs a warning.
func (h Host) Unmap(ctx context.Context, name string) (err error) {
	if h, err = h.withDefaults(); err != nil {
		return err
	}
	r, locked, err := h.lockNamed(ctx, name)
	if err != nil {
		return err
	}
	defer locked.Close()
	// The link of a dead device goes first, in case the removal below fails as busy. The device may then vanish when its
	// last user closes it, and another image's device may get the path to which the link points.
	if r.State == Dead {
		h.unlinkDead(ctx, r)
	}
	if err := r.removeDevice(ctx); err != nil {
		return err
	}

	// The device is gone, so the right to write must go too, even if the caller does not wait.
	timeout := releaseTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline), undoTimeout))
	}
	ctx = context.WithoutCancel(ctx)
	poll(ctx, exitTimeout, func() bool { return !r.hasHelper() })
	releasing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	_, _, err = askUntil(releasing, r, deviceproto.Unmap, func(err error) bool {
		staysAway := errors.Is(err, errNoGateway) && time.Since(began) > gatewayAwayTimeout
		return fault.CodeOf(err) != fault.NotReady || staysAway
	})

	const mayLack = "the device has failed, so the image may lack some of its writes"
	switch {
	case r.ReadOnly:
	case r.State == Failed:
		h.Log.Warn(mayLack, "image", r.Image, "reason", r.Reason)
	case fault.CodeOf(err) == deviceproto.Ended:
		h.Log.Warn(mayLack, "image", r.Image, "reason", err)
	case r.State == Dead: // what the kernel had cached has not reached the gateway
		h.Log.Warn(mayLack, "image", r.Image, "reason", r.Reason)
	case err != nil:
		h.Log.Warn("the gateway has not confirmed the unmap: it delivers the last writes, and gives up the image, when it can",
			"image", r.Image, "error", err)
	}
	return errors.Join(r.relink(ctx), r.remove())
}

// lockNamed returns the record of a device, and the lock of its image.
func (h Host) lockNamed(ctx context.Context, name string) (*record, *os.File, error) {
	all, err := readRecords(h.State, "")
	if err != nil {
		return nil, nil, err
	}

	// Bring the name into the form that records have: a device's link, its path, or an image's name.
	if slices.ContainsFunc(all, func(r *record) bool { return r.Link == filepath.Clean(name) }) {
		// The link is not resolved. If its device is dead, the kernel may have given that path to another image's device.
		name = filepath.Clean(name)
	} else if target, err := filepath.EvalSymlinks(name); err == nil && filepath.IsAbs(name) {
		name = target
	} else if image, err := events.ParseImage(name); err == nil {
		name = image.String()
	}
	r, err := named(all, name, h.Gateway)
	if err != nil {
		return nil, nil, err
	}

	locked, err := lock(ctx, h.State, r.Image)
	if err != nil {
		return nil, nil, err
	}
	if all, err = readRecords(h.State, r.Image); err == nil { // it may have changed during the wait
		r, err = named(all, name, h.Gateway)
	}
	if err != nil {
		return nil, nil, errors.Join(err, locked.Close())
	}
	return r, locked, nil
}

// List implements [Mapper].
func (h Host) List(context.Context) (_ []Device, err error) {
	if h, err = h.withDefaults(); err != nil {
		return nil, err
	}
	all, err := readRecords(h.State, "")
	devices := []Device{}
	for _, r := range all {
		if r.Path != "" || r.State == Dead { // others are still being mapped
			devices = append(devices, r.Device)
		}
	}
	slices.SortFunc(devices, func(a, b Device) int {
		return cmp.Or(strings.Compare(a.Image, b.Image), strings.Compare(a.Path, b.Path))
	})
	return devices, err
}
