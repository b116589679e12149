package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/device"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/status/condition"
)

const (
	// relapseWindow is how soon after a resume a pause counts as the same one.
	relapseWindow = time.Minute
	// A guest stays paused after so many resumes in vain. qemu needs two to reconnect a disk, and while it is detached it
	// waits for up to 16 s between its attempts.
	triesMax, detachedTriesMax = 4, 40
	// steadyAfter is how long a guest must run before its pause counts as over. Only a resume shows whether a full disk
	// has room again, and the condition must not end with each.
	steadyAfter = 3 * time.Second
	// tetherInterval is the pause between looks at the tethers of a running guest.
	tetherInterval = 5 * time.Second
	// permitTimeout limits the reading of a record.
	permitTimeout = 10 * time.Second
)

// pausable is what a [resumer] needs of a [hypervisor.Domain].
type pausable interface {
	clocked
	FailedDisk(ctx context.Context) (string, error)
	XML(ctx context.Context, view hypervisor.View) (string, error)
	Resume(ctx context.Context) error
}

// resumer is the duty that resumes the guests which Tidemark's errors have paused, if that is safe.
type resumer struct {
	log     *slog.Logger
	files   localFiles
	ask     askFunc
	dial    func(_ context.Context, _ Label, image string) (export, error)
	devices func(_ context.Context, gateway string) ([]device.Device, error)
	clocks  clockSetter

	runs map[string]*guestRun // by UUID
}

// guestRun is what a [resumer] remembers of one qemu process. Safety depends on none of it.
type guestRun struct {
	id      int32
	trouble atomic.Pointer[Trouble]
	// untethered says why the running guest would not be resumed after a pause.
	untethered atomic.Pointer[Trouble]

	busy       sync.Mutex // held while the guest is looked at; guards the rest
	checked    string     // the live XML at the last look at its tethers
	nextTether time.Time
	lastError  string
	tries      tries
	clock      guestClock
}

// settle is called for a guest that no disk error keeps paused now, and forgets its last pause in two stages. The
// reported trouble ends [steadyAfter] after the last resume, and the count of resumes is reset [relapseWindow] after
// it.
func (run *guestRun) settle() {
	since := time.Since(run.tries.resumed)
	if since > steadyAfter {
		run.trouble.Store(nil)
	}
	if since > relapseWindow {
		run.tries = tries{}
	}
}

// tries counts the resumes after which a guest paused again, although its gateway knows of no cause that passes.
type tries struct {
	count   int
	cause   string // the disk, and the gateway's reply
	resumed time.Time
}

// next counts one more resume of a guest that an error on disk has paused, and returns the new count. worthwhile is
// false if the guest was already resumed too often in vain for the same cause. The cause is the disk together with the
// gateway's reply about it.
func (t tries) next(disk string, gateway deviceproto.Reply, now time.Time) (_ tries, worthwhile bool) {
	cause := fmt.Sprint(disk, gateway.Detached, gateway.Setbacks)
	most := triesMax
	if gateway.Detached {
		most = detachedTriesMax
	}
	if cause != t.cause { // a new cause gets all tries again
		t.count = 0
	}
	return tries{count: t.count + 1, cause: cause, resumed: now}, t.count < most
}

func newResumer(log *slog.Logger) *resumer {
	devices := func(ctx context.Context, gateway string) ([]device.Device, error) { return Mapper(gateway).List(ctx) }
	return &resumer{log: log, ask: askGateway, dial: dialGateway, devices: devices, clocks: newClockSetter(log, "")}
}

// round is the watcher's periodic step for resuming guests that a disk error has paused. It checks each active guest in
// the background, and returns the troubles that the checks of earlier rounds have found.
func (r *resumer) round(ctx context.Context, _ Host, domains []watched) (all []Trouble) {
	if err := r.announce(ctx); err != nil {
		r.log.Warn("cannot note that this host resumes its guests", "error", err)
	}
	runs := map[string]*guestRun{}
	for _, d := range domains {
		if !d.state.Active() || !d.live.protected() || !d.live.label().resumable() {
			continue
		}
		run := r.runs[d.UUID]
		if run == nil || run.id != d.handle.Run() { // the guest has a new qemu process
			run = &guestRun{id: d.handle.Run()}
		}
		runs[d.UUID] = run
		if t := cmp.Or(run.trouble.Load(), run.untethered.Load()); t != nil {
			all = append(all, d.trouble(t.Kind, t.Detail))
		}
		if run.busy.TryLock() {
			go func() {
				defer run.busy.Unlock()
				r.maintain(ctx, run, d)
			}()
		}
	}
	r.runs = runs
	return all
}

// announce tells commands and the hook that this host resumes its guests.
func (r *resumer) announce(ctx context.Context) error {
	if file := path.Join(permitFolder, watcherFile); !r.files.exists(file) {
		return r.files.Touch(ctx, file)
	}
	return nil
}

// maintain checks one guest: it resumes a paused guest if that is safe, and looks after the tethers of a running guest.
// It logs a failure only if it differs from the last one. The caller holds run.busy.
func (r *resumer) maintain(ctx context.Context, run *guestRun, d watched) {
	var err error
	if d.state == hypervisor.Paused {
		err = r.maintainPaused(ctx, run, d.handle)
	} else {
		err = r.maintainRunning(ctx, run, d.handle, d.live)
	}
	if err != nil && ctx.Err() == nil && err.Error() != run.lastError {
		run.lastError = err.Error()
		r.log.Warn("a guest may not be resumed after a disk error", "domain", d.Name, "error", err)
	}
}

// maintainRunning tethers those disks of a running guest that have no tether yet. A paused guest is resumed only if its
// tethers have lasted. So if a tether is missing or has ended, maintainRunning stores a trouble in run, which warns the
// operator before any pause.
func (r *resumer) maintainRunning(ctx context.Context, run *guestRun, handle pausable, d domain) error {
	run.settle()
	if run.checked == d.text && time.Now().Before(run.nextTether) {
		return nil
	}
	run.checked = d.text
	run.nextTether = time.Now().Add(tetherInterval)

	tethered, failure := r.files.tethers(d)
	// Never is set once a paused guest was found unsafe to resume. If an operator has resumed it anyway, its disks get no
	// new tethers.
	if failure == nil && tethered.Never == "" {
		failure = r.tetherMissing(ctx, handle, d, tethered)
		// Read the tethers again, because only stored ones count. After an error, all disks count as untethered.
		tethered, _ = r.files.tethers(d)
	}

	switch err := r.checkTethers(ctx, d, tethered); {
	case err == nil:
		run.untethered.Store(nil)
	case fault.CodeOf(err) == deviceproto.Ended:
		if state, _ := handle.State(ctx); state == hypervisor.Running { // a guest that stops gives its tethers up
			run.untethered.Store(&Trouble{Kind: condition.GuestUnclaimed, Detail: prose.Of(err)})
		}
	}
	return failure
}

// checkTethers checks whether a running guest could be resumed if a disk error paused it. It fails with
// [deviceproto.Ended] if not, as when a disk's tether is missing or has ended. Any other error means that the gateway
// gave no answer, so the question stays open.
func (r *resumer) checkTethers(ctx context.Context, d domain, tethered tethers) (undecided error) {
	if !slices.ContainsFunc(d.ownDisks(), domainDisk.mayPause) {
		return nil
	}
	if tethered.Never != "" {
		return never("%s", tethered.Never)
	}
	for _, k := range d.ownDisks() {
		switch {
		case k.Source.Dev != "": // a device has its mapping in place of a tether
		case tethered.lacks(k):
			return never("its gateway has not tethered %s", k.image())
		default:
			req := deviceproto.Request{Verb: deviceproto.Tethered, ID: d.UUID, Image: k.image(), Process: tethered.Process}
			_, err := r.ask(ctx, d.label().Gateway, req)
			if fault.CodeOf(err) == deviceproto.Ended {
				return never("its tether on %s has ended", k.image())
			}
			undecided = cmp.Or(undecided, err)
		}
	}
	return undecided
}

// mayPause reports whether an error of the disk can pause the guest. That also holds without a policy, because qemu then
// pauses on a full disk.
func (k domainDisk) mayPause() bool {
	return k.Driver.ErrorPolicy != policyReport && k.Driver.ErrorPolicy != "ignore"
}

// tetherMissing tethers the disks that the hook did not tether at the guest's start, because the guest has migrated
// here or has got the disks while it ran. It stores the new tethers only if the guest is still running afterwards.
func (r *resumer) tetherMissing(ctx context.Context, handle pausable, d domain, tethered tethers) error {
	before := maps.Clone(tethered.Disks)
	failure := tethered.tetherAll(ctx, r.ask, d)
	if maps.Equal(before, tethered.Disks) {
		return failure
	}
	// If the guest has paused meanwhile, its qemu may have reconnected to a disk whose content has changed. A new tether
	// would then vouch for content that the guest has never seen.
	if state, err := handle.State(ctx); state != hypervisor.Running {
		return err
	}
	return errors.Join(failure, r.files.storeTethers(d.UUID, tethered))
}

// maintainPaused resumes a guest that an error on a protected disk has paused. It does so only if all disks are as the
// guest left them, the host still has the permit, and earlier resumes were not all in vain. Otherwise it stores the
// reason in run, for the report to the sites.
func (r *resumer) maintainPaused(ctx context.Context, run *guestRun, handle pausable) error {
	target, err := handle.FailedDisk(ctx)
	if target == "" { // no disk's error has paused it
		run.settle()
		return err
	}
	text, err := handle.XML(ctx, hypervisor.Live)
	if err != nil {
		return err
	}
	d, err := parseDomain(text)
	failed, ours := lists.Find(d.ownDisks(), func(k domainDisk) bool { return k.Target.Dev == target })
	if !ours {
		run.trouble.Store(nil)
		return err
	}

	tethered, err := r.files.tethers(d)
	if err != nil {
		return err
	}
	report := func(kind condition.Name, detail prose.Text) { run.trouble.Store(&Trouble{Kind: kind, Detail: detail}) }
	if tethered.Never != "" {
		report(condition.GuestNotResumed, prose.Plain(tethered.Never))
		return nil
	}

	reply, err := r.checkDisks(ctx, d, tethered, failed)
	next, worthwhile := run.tries.next(target, reply, time.Now())
	if err == nil && worthwhile {
		err = r.checkPermit(ctx, d)
	}
	switch {
	case fault.CodeOf(err) == deviceproto.Ended: // the guest must stay paused for good
		tethered.Never = err.Error()
		report(condition.GuestNotResumed, prose.Plain(tethered.Never))
		return r.files.storeTethers(d.UUID, tethered)
	case err != nil:
		report(condition.GuestPaused, prose.Of(err))
		return nil
	case !worthwhile:
		report(condition.GuestPausesAgain, prose.Sprintf("the requests to %s fail", failed.image()))
		return nil
	}

	// The checks took time, so make sure that a disk error still keeps the guest paused.
	if still, err := handle.FailedDisk(ctx); still == "" {
		return err
	}
	if time.Since(run.tries.resumed) > relapseWindow {
		r.log.Info("a guest is resumed", "domain", d.Name, "image", failed.image())
	}
	run.tries = next
	report(condition.GuestPaused, prose.Sprintf("a request to %s has failed, and is tried again", failed.image()))
	defer r.clocks.afterResume(ctx, &run.clock, handle, d)
	return handle.Resume(ctx)
}

// never returns the error of a guest that must stay paused for good. Any other error is a reason to wait.
func never(format string, args ...any) error { return fault.New(deviceproto.Ended, format, args...) }

// checkDisks succeeds if the gateway serves all protected disks of a paused guest, and each is as the guest left it.
// failed is the disk whose error has paused the guest, and ofFailed is the gateway's reply about that disk.
func (r *resumer) checkDisks(ctx context.Context, d domain, tethered tethers, failed domainDisk) (ofFailed deviceproto.Reply, _ error) {
	if d.Metadata.Move.Stage == "switching" { // the guest must not write until its definition is durable
		return ofFailed, errors.New("a move of one of its disks has not finished")
	}
	for _, k := range d.ownDisks() {
		reply, err := r.checkDisk(ctx, d, tethered, k)
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			return reply, fmt.Errorf("%s is not served", k.image())
		case err != nil:
			return reply, fmt.Errorf("%s: %w", k.image(), err)
		case k == failed:
			ofFailed = reply
		}
	}
	return ofFailed, nil
}

// checkDisk asks the gateway to vouch that one disk is as the paused guest has left it.
func (r *resumer) checkDisk(ctx context.Context, d domain, tethered tethers, k domainDisk) (reply deviceproto.Reply, err error) {
	req := deviceproto.Request{Verb: deviceproto.Vouch, ID: d.UUID, Image: k.image(), Process: tethered.Process}
	switch {
	case k.Source.Dev != "": // a device has its mapping in place of a tether to qemu's process
		req.Process = 0
		err = r.checkDevice(ctx, d.label().Gateway, k.image())
	case tethered.lacks(k):
		err = never("the gateway was not keeping it for the guest when that paused")
	}
	if err != nil {
		return reply, err
	}
	return r.ask(ctx, d.label().Gateway, req)
}

// checkDevice succeeds if the mapped block device of an image is connected to its gateway. That proves that the disk is
// as the guest left it, because a device fails for good rather than reconnect to an image whose content has changed.
func (r *resumer) checkDevice(ctx context.Context, gateway, image string) error {
	all, err := r.devices(ctx, gateway)
	if err != nil {
		return err
	}
	mapped, _ := lists.Find(all, func(d device.Device) bool { return d.Image == image && !d.ReadOnly })
	switch mapped.State {
	case device.Connected:
		return nil
	case device.Waiting:
		return errors.New("its device waits for the gateway")
	default:
		return never("its device has failed")
	}
}

// checkPeers fails while the guest's site has yet to hear from other sites, one of which may have taken the guest over.
// A resume waits for those sites as long as a start would.
func (r *resumer) checkPeers(ctx context.Context, l Label) error {
	reply, err := r.ask(ctx, l.Gateway, deviceproto.Request{Verb: deviceproto.Peers, Image: l.Directory + "/" + record.ImageName})
	if err != nil || reply.Awaited == nil {
		return err
	}
	settings, _ := os.ReadFile(r.files.path(SettingsFile)) // the file is optional
	if why := peerWait(*reply.Awaited, string(settings), l.Directory); why != "" {
		return errors.New(why)
	}
	return nil
}

// checkPermit succeeds if the primary's record lets this host run the guest.
func (r *resumer) checkPermit(ctx context.Context, d domain) error {
	ctx, cancel := context.WithTimeout(ctx, permitTimeout)
	defer cancel()
	image, err := r.dial(ctx, d.label(), record.ImageName)
	if err != nil {
		return fault.New(fault.NotReady, "its record is not served: %v", err)
	}
	defer func() { _ = image.Close(ctx) }() // it has not written

	// The peers are checked before the record is read. If one has taken over, the gateway may switch to that site, and
	// the record must be read from there.
	if err := r.checkPeers(ctx, d.label()); err != nil {
		return err
	}
	stored, err := record.Read(ctx, image)
	if err != nil {
		// The error may report that the image has lost writes. The gateway stops reporting that once a session that got
		// the error has disconnected cleanly. Cancelling makes the deferred Close break the connection instead.
		cancel()
		return fault.New(fault.NotReady, "its record cannot be read: %v", err)
	}

	p, err := loadPermits(ctx, r.files, d.UUID)
	switch {
	case err != nil:
		return err
	case stored.UUID != d.UUID || (!p.holds(stored.Permit) && !p.holds(stored.Incoming)):
		return never("this host no longer has its permit")
	case stored.Incoming.Token != "":
		return errors.New("its migration has not ended")
	case image.ReadOnly():
		return errors.New("its gateway serves no primary")
	}
	return nil
}
