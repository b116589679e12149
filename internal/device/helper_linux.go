package device

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/ioflusher"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/deviceproto"
)

const (
	// lockDescriptor is where a helper finds the lock of its image.
	lockDescriptor = 3
	// upkeepInterval is how often a helper repeats a resize that has failed, and checks whether it has become idle.
	upkeepInterval = 2 * time.Second
)

// report is what a helper prints, once the device is usable or cannot be made.
type report struct {
	Device   Device    `json:"device,omitzero"`
	Error    *failure  `json:"error,omitempty"`
	Warnings []warning `json:"warnings,omitempty"`
}

type warning struct {
	What  string `json:"what"`
	Error string `json:"error"`
}

// helper is the process that serves one device.
type helper struct {
	log      *slog.Logger
	relay    relay
	kernel   *kernelEnd
	warnings []warning
	resized  chan struct{} // wakes the upkeep

	mu        sync.Mutex
	record    record
	imageSize uint64 // the record has the device's size
}

// RunHelper is the main function of a helper, the process that serves one block device, and returns the exit code. It
// reads the device's record from the standard input, creates the device, and prints a report for [Host.Map]. It gives
// up if the standard input is closed before the gateway has answered. After a successful start, it runs until the
// kernel has removed the device.
func RunHelper() int {
	// A hang-up or a shutdown must not take the disk from a mounted file system.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGPIPE)
	unix.Umask(0o022)
	runtime.GOMAXPROCS(1) // a helper only copies data: a second thread would wake to find the work done by the first

	h := &helper{log: slog.New(slog.NewTextHandler(os.Stderr, nil)), resized: make(chan struct{}, 1)}
	h.relay.pending = map[uint64]*request{}
	// Told records that the device's user has seen an EIO. If it cannot be saved, the only effect is that the unmap does
	// not clear the gateway's record of lost writes.
	h.relay.telling = func() { _ = h.update(func(r *record) { r.Told = true }) }
	if err := json.NewDecoder(io.LimitReader(os.Stdin, callMax)).Decode(&h.record); err != nil || h.record.ID == "" {
		h.log.Error("a helper is started by `tidemark map`, not by hand", "error", err)
		return 2
	}

	ctx := context.Background()
	wanted, unwanted := context.WithCancel(ctx) // wanted ends when Map closes the standard input
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		unwanted()
	}()
	err := h.start(ctx, wanted)
	_ = unix.Close(lockDescriptor) // the image's lock, inherited from Map

	h.mu.Lock()
	result := report{Device: h.record.Device, Error: failureOf(explain(err)), Warnings: h.warnings}
	h.mu.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(result) // the caller may have gone
	if err != nil {
		return 1
	}

	h.keepUp()
	if err := h.snapshot().relink(ctx); err != nil {
		h.log.Warn("the link of the device stays", "error", err)
	}
	return 0
}

func (h *helper) warn(what string, err error) {
	h.log.Warn("the device has a limitation", "what", what, "error", err)
	h.warnings = append(h.warnings, warning{What: what, Error: err.Error()})
}

// start asks the gateway to map the image, and creates the block device and its symbolic link. It stops waiting for the
// gateway when the context wanted ends. start does not clean up after an error, because [Host.Map], in the parent
// process, removes whatever exists.
func (h *helper) start(ctx, wanted context.Context) error {
	if err := ioflusher.Set(); err != nil {
		h.warn(ioflusher.Warning, err)
	}
	// Exempt the helper from the OOM killer, which would free next to nothing by killing it. This needs the same privilege
	// as ioflusher.Set, so a failure gets no warning of its own.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)

	isFinal := func(err error) bool {
		code := fault.CodeOf(err)
		isMissing := errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.EINVAL)
		return isMissing || (code != fault.NotReady && code != fault.Timeout)
	}
	r := h.snapshot()
	reply, conn, err := askUntil(wanted, r, deviceproto.Map, isFinal)
	if err != nil {
		return err
	}
	if err := r.Wanted.Check(r.Image, reply.Identity); err != nil { // a device on another image would do harm
		return err
	}

	r.UUID = reply.Identity.UUID()
	r.Size = reply.Size
	r.Identity = reply.Identity
	r.State = Connected
	r.Reason = ""
	r.PID = os.Getpid()
	h.record = *r
	h.imageSize = r.Size
	if r.Size == 0 {
		return fault.New(fault.Usage, "%s has no size: resize it first", r.Image)
	}

	go h.relay.run(rawSocket(conn), func() (io.ReadWriteCloser, error) { return h.resume(ctx) })
	if h.kernel, err = h.attach(r); err != nil {
		return err
	}
	err = h.update(func(own *record) {
		own.Path = h.kernel.path
		own.Driver = r.Driver
	})
	if err != nil {
		return err
	}
	if err := h.snapshot().relink(ctx); err != nil {
		h.warn("the device may lack its link", err)
	}
	return nil
}

// attach creates the block device with the driver that r names. If r names no driver, attach tries NBD and then FUSE,
// and stores its choice in r.Driver.
func (h *helper) attach(r *record) (*kernelEnd, error) {
	switch r.Driver {
	case NBD:
		return attachNBD(r, &h.relay)
	case FUSE:
		return attachFUSE(r, &h.relay)
	}
	r.Driver = NBD
	kernel, nbdErr := attachNBD(r, &h.relay)
	if nbdErr == nil {
		return kernel, nil
	}
	r.Driver = FUSE
	kernel, err := attachFUSE(r, &h.relay)
	if err != nil {
		return nil, fmt.Errorf("no driver works: %s: %w; %s: %w", NBD, nbdErr, FUSE, err)
	}
	if !errors.Is(nbdErr, errNoNBD) {
		h.warn("the kernel's NBD client fails, so the device uses FUSE", nbdErr)
	}
	return kernel, nil
}

// snapshot returns a copy of the record.
func (h *helper) snapshot() *record {
	h.mu.Lock()
	defer h.mu.Unlock()
	return new(h.record)
}

// update applies change to the device's record, and saves the record if it has changed. It logs a change of the
// device's state. The device works even if its saved record is out of date, so most callers continue after an error.
func (h *helper) update(change func(*record)) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.record
	change(&h.record)
	if h.record == before {
		return nil
	}
	if r := h.record; r.State != before.State {
		h.log.Info("the device's state has changed", "state", r.State, "reason", r.Reason)
	}
	return h.record.save()
}

// resume reconnects to the gateway after the device's connection has broken, however long that takes, and keeps the
// state in the device's record current. It returns an error if the gateway answers that the mapping has ended, in which
// case the device cannot continue.
func (h *helper) resume(ctx context.Context) (io.ReadWriteCloser, error) {
	setState := func(state State, reason string) {
		err := h.update(func(r *record) {
			r.State = state
			r.Reason = reason
		})
		if err != nil {
			h.log.Warn("the device's record is out of date", "error", err)
		}
	}

	setState(Waiting, "it is reconnecting to its gateway")
	wait.Sleep(ctx, retryMin)
	reply, conn, err := askUntil(ctx, h.snapshot(), deviceproto.Resume, func(err error) (final bool) {
		if fault.CodeOf(err) == deviceproto.Ended {
			return true
		}
		setState(Waiting, err.Error())
		return false
	})
	if err != nil {
		setState(Failed, err.Error())
		return nil, err
	}

	h.mu.Lock()
	h.record.NewName = reply.NewName
	h.imageSize = reply.Size
	h.mu.Unlock()
	setState(Connected, "")
	wait.Wake(h.resized)
	return rawSocket(conn), nil
}

// keepUp does the helper's background work until the kernel has removed the device. It grows the device when the image
// has grown, and returns memory to the system when the device has become idle. A resize may wait until pending requests
// are answered, so it cannot run in the relay's goroutine, which delivers the answers.
func (h *helper) keepUp() {
	tick := time.NewTicker(upkeepInterval)
	defer tick.Stop()
	debug.FreeOSMemory()
	var seen, freedAt uint64 // the count of requests at the last tick, and when memory was last returned
	for {
		select {
		case <-h.kernel.gone:
			return
		case <-h.resized:
		case <-tick.C:
			requests := h.relay.submitted()
			idle := requests == seen
			if idle && requests != freedAt {
				debug.FreeOSMemory()
				debug.FreeOSMemory() // pools keep their buffers for one collection
				freedAt = requests
			}
			seen = requests
		}
		if err := h.followSize(); err != nil {
			h.log.Warn("the device does not have the image's new size", "error", err)
		}
	}
}

// followSize grows the device if the image has grown.
func (h *helper) followSize() error {
	h.mu.Lock()
	has, wants := h.record.Size, h.imageSize
	h.mu.Unlock()
	if wants <= has {
		return nil
	}
	if err := h.kernel.resize(wants); err != nil {
		return err
	}
	return h.update(func(r *record) { r.Size = wants })
}
