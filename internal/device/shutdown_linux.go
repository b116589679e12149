package device

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// ShutDown ends all block devices of the host before their gateway stops for good. Without the gateway, their requests
// would wait forever, so the host could neither write its caches to the devices nor finish its shutdown.
//
// It has three steps, each of which may last for timeout. First, it unmounts and unmaps each device as soon as the
// device's users have ended. If devices remain, it then has the kernel write its caches, and finally makes the
// remaining devices fail their requests. It returns an error if the second or the third step fails.
func (h Host) ShutDown(ctx context.Context, timeout time.Duration) (err error) {
	if h, err = h.withDefaults(); err != nil {
		return err
	}
	all, err := readRecords(h.State, "")
	if err != nil {
		return err
	}
	_ = forEach(ctx, timeout, all, h.unmapWhenUnused) // the records show what is left
	if all, err = readRecords(h.State, ""); err != nil || len(all) == 0 {
		return err
	}

	// Syncing the devices alone would miss the file systems on their partitions, and on LVM or LUKS.
	syncErr := within(ctx, timeout, func(context.Context) error {
		unix.Sync()
		return nil
	})
	if err := ctx.Err(); err != nil {
		return err
	}
	if syncErr != nil {
		syncErr = fmt.Errorf("the sync has not ended, so writes that no program had synced may be lost: %w", syncErr)
	}

	if err = forEach(ctx, timeout, all, h.abort); err != nil {
		err = fmt.Errorf("a device may block the shutdown: %w", err)
	}
	return errors.Join(syncErr, err)
}

// within runs do in a goroutine, and returns its error. When the timeout passes or ctx ends, within returns without
// waiting for do, because do may be stuck in a system call that waits for a device.
func within(ctx context.Context, timeout time.Duration, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- do(ctx) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// forEach calls do for all records concurrently, and returns the first error. It stops waiting for the calls after the
// timeout.
func forEach(ctx context.Context, timeout time.Duration, all []*record, do func(context.Context, *record) error) error {
	return within(ctx, timeout, func(ctx context.Context) error {
		var running errgroup.Group
		for _, r := range all {
			running.Go(func() error { return do(ctx, r) })
		}
		return running.Wait()
	})
}

// unmapWhenUnused unmounts and unmaps a device, as soon as its users have ended.
func (h Host) unmapWhenUnused(ctx context.Context, r *record) error {
	const retryInterval = 250 * time.Millisecond
	for {
		if r.State == Dead { // this ends the requests that would block the unmount
			_ = h.Unmap(ctx, r.name())
		}
		if r.hasDevice() {
			// umount's failure is ignored: the device may not be mounted, and Unmap reports a mount that stays.
			// --recursive is not used: it would unmount other file systems below this one, even if this one then stays mounted.
			_ = exec.Command("umount", "--all-targets", r.Path).Run()
		}
		if err := h.Unmap(ctx, r.name()); err == nil || fault.CodeOf(err) == fault.NotFound {
			return nil
		}
		if !wait.Sleep(ctx, retryInterval) {
			return ctx.Err()
		}
	}
}

// abort kills the helper process of a device and tries to unmap the device, so that its requests fail instead of
// waiting. It is no error if the device stays because it is still in use.
func (h Host) abort(ctx context.Context, r *record) error {
	h.Log.Warn("a device is still in use, or gets no answer: it now fails, as in a crash", "image", r.Image, "device", r.Path)
	err := r.killHelper(ctx)
	if err == nil {
		err = h.Unmap(ctx, r.name()) // this ends a dead device's requests, even if the device stays
	}
	if code := fault.CodeOf(err); err != nil && code != fault.Busy && code != fault.NotFound {
		return fmt.Errorf("%s: %w", r.Image, err)
	}
	return nil
}

// name returns the most exact name that Unmap knows a device by.
func (r *record) name() string {
	return cmp.Or(r.Path, r.Image)
}

// killHelper kills the helper process that serves the record's device, and waits up to exitTimeout for it to exit.
func (r *record) killHelper(ctx context.Context) error {
	if !r.hasHelper() {
		return nil
	}
	// If the helper runs in a container, its recorded pid may belong to another process here. So check that the process has
	// the helper's log file as its standard error.
	log, logErr := os.Stat(r.file(".log"))
	stderr, processErr := os.Stat(fmt.Sprintf("/proc/%d/fd/2", r.PID))
	if logErr != nil || processErr != nil || !os.SameFile(log, stderr) {
		return errors.Join(fmt.Errorf("process %d is not its helper", r.PID), logErr, processErr)
	}
	if err := unix.Kill(r.PID, unix.SIGKILL); err != nil {
		return err
	}
	poll(ctx, exitTimeout, func() bool { return !r.hasHelper() })
	return nil
}
