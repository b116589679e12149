package guest

// A rollback takes these steps, and a second one continues after any of them:
//
//  1. It checks the target. If the guest runs, it leaves a note that the guest is to run again, and shuts it down.
//  2. It leaves notes with the target, and with the name under which the present state is kept. The hook now refuses a start.
//  3. It keeps the state, as a snapshot or as a mark, unless the name exists.
//  4. It takes the directory back. The record goes back too, and names an old permit.
//  5. It fits the definition to the disks of the old record, and gives that record the host's permit.
//  6. It leaves a note that lets the guest start, and starts it. The hook then removes all notes.

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

const (
	// restartNote says that the guest is to run. [Start] leaves it too, at a host that takes the guest over.
	restartNote = "restart"
	// keptPrefix and a time name both the note and the snapshot or mark.
	keptPrefix = "before-rollback-"
	// targetPrefix begins the note with the position that a target such as "20m ago" has meant at first.
	targetPrefix = "rollback-to-"
	// rolledBackNote says that the guest may start again.
	rolledBackNote = "rolled-back"
)

func isRollbackNote(note string) bool {
	return note == rolledBackNote || strings.HasPrefix(note, keptPrefix) || strings.HasPrefix(note, targetPrefix)
}

func targetStem(target string) string {
	return fmt.Sprintf("%s%.8x-", targetPrefix, sha256.Sum256([]byte(target)))
}

func targetNote(target string, at events.Position) string { return targetStem(target) + at.String() }

// notedTarget returns the position that an unfinished rollback has found for the same target.
func notedTarget(notes []string, target string) (events.Position, bool) {
	note, found := lists.Find(notes, func(note string) bool { return strings.HasPrefix(note, targetStem(target)) })
	unfinished := slices.ContainsFunc(notes, func(note string) bool { return strings.HasPrefix(note, keptPrefix) })
	at, err := events.ParsePosition(strings.TrimPrefix(note, targetStem(target)))
	return at, found && unfinished && err == nil
}

// RollbackOptions say how a guest goes back.
type RollbackOptions struct {
	// Snapshot is the target if the directory has a snapshot of that name. Otherwise Moment is, or MomentErr is the failure.
	Snapshot string
	// Of is the directory or image before the snapshot's name, if the user has given one.
	Of        string
	Moment    api.PointInTime
	MomentErr error
	Stop      StopOptions
}

// RolledBack is the result of [Rollback].
type RolledBack struct {
	Domain    string `json:"domain"`
	Directory string `json:"directory"`
	// Time is that of a target in the history.
	Time events.Instant `json:"time,omitzero"`
	// Kept is the snapshot or the mark with the state that the guest has left.
	Kept          string       `json:"kept"`
	Started       bool         `json:"started"`
	NewGeneration bool         `json:"new_generation_id,omitempty"`
	Warnings      []prose.Text `json:"warnings,omitempty"`
}

// rollback is one call of [Rollback].
type rollback struct {
	*owned
	snapshot string // empty if the target is moment
	moment   api.ResolvedPoint
	kept     string
}

// Rollback takes all disks of a guest back to a snapshot of its directory or to a moment of its history, and starts the guest
// again if it ran. It may be repeated.
func Rollback(ctx context.Context, site Site, host Host, domain string, o RollbackOptions) (result RolledBack, err error) {
	g, err := host.own(ctx, site, domain)
	if err != nil {
		return result, err
	}
	r := &rollback{owned: g}
	if err := r.findTarget(ctx, o); err != nil {
		return result, err
	}
	if err := r.begin(ctx, o); err != nil {
		return result, err
	}

	ctx = context.WithoutCancel(ctx) // Ctrl-C must not leave the guest off
	for _, step := range []func(context.Context) error{r.checkStillHere, r.keep, r.goBack, r.fit} {
		if err := step(ctx); err != nil {
			return result, prose.Errorf("%s is off, and its rollback has not finished: %w; repeat the command", g.Name, err)
		}
	}
	if err := g.permits.addNote(ctx, rolledBackNote); err != nil {
		return result, err
	}
	ran := slices.Contains(g.permits.notes, restartNote)
	started, err := Start(ctx, site, host, g.dir.name, StartOptions{StayOff: !ran})
	if err == nil {
		err = g.permits.dropNotes(ctx, isRollbackNote)
	} else {
		err = prose.Errorf("%s is rolled back, and its former state is kept as %s, but it has not started: %w", g.Name, r.kept, err)
	}
	return RolledBack{
		Domain: g.Name, Directory: g.dir.Name, Time: r.moment.Time, Kept: r.kept, Started: ran, NewGeneration: started.NewGeneration,
		Warnings: append(g.warnings, started.Warnings...),
	}, err
}

// findTarget decides between a snapshot and a moment, and fails unless the directory has it with all of the guest's disks.
func (r *rollback) findTarget(ctx context.Context, o RollbackOptions) error {
	if o.Of != "" && o.Of != r.dir.Name && path.Dir(o.Of) != r.dir.Name {
		return fault.New(fault.Usage, "%s is in %s, and cannot go back to a snapshot of %s", r.Name, r.dir.Name, o.Of)
	}
	all, err := api.SnapList.Call(ctx, r.dir, api.ImageRequest{})
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(s api.Snapshot) bool { return s.Snapshot != o.Snapshot })
	if len(all) == 0 {
		if o.MomentErr != nil {
			return o.MomentErr
		}
		if at, noted := notedTarget(r.permits.notes, o.Snapshot); noted {
			o.Moment = api.PointInTime{Position: at}
		}
		if r.moment, err = api.PastFind.Call(ctx, r.dir, o.Moment); err != nil {
			return prose.Errorf("%w; `%s` shows the snapshots", err, hints.Command("snap", "list", r.dir.Name))
		}
		if r.moment.ClockNote != "" {
			r.warn("%s", r.moment.ClockNote)
		}
		return nil
	}

	r.snapshot = o.Snapshot
	has := func(image string) bool {
		return slices.ContainsFunc(all, func(s api.Snapshot) bool { return s.Image == image })
	}
	if !has(record.ImageName) {
		return fault.New(fault.Usage, "%s is no snapshot of the whole guest: `snap rollback` takes a single image back", o.Snapshot)
	}
	then, err := record.Read(ctx, snapshotReader{r.dir, o.Snapshot})
	if err != nil {
		return err
	}
	if missing, found := lists.Find(then.Disks, func(d record.Disk) bool { return d.Image != "" && !has(d.Image) }); found {
		return fault.New(fault.NotFound, "the guest had the disk %s then, and that has no snapshot %s any more", missing.Target, o.Snapshot)
	}
	return r.checkRecord(then)
}

// checkRecord fails unless the record of the target is that of this guest, with each of its disks whole.
func (r *rollback) checkRecord(then record.Record) error {
	if then.Phase != record.Protected {
		return fault.New(fault.Usage, "at that target the guest was %s, so its disks there may lack writes", then.Phase)
	}
	for _, k := range r.ownDisks() {
		if slices.Contains(then.Disks, record.Disk{Target: k.Target.Dev}) {
			return fault.New(fault.Usage, "at that target the disk %s was not yet protected", k.Target.Dev)
		}
	}
	return checkIdentity(r.domain, then)
}

// snapshotReader reads a guest's record from a snapshot.
type snapshotReader struct {
	dir      directory
	snapshot string
}

// ReadAt implements [record.Reader].
func (s snapshotReader) ReadAt(ctx context.Context, p []byte, off uint64) error {
	for chunk := range slices.Chunk(p, api.ContentReadMax) {
		name := api.ContentName{Image: record.ImageName, Snapshot: s.snapshot}
		data, err := api.ReadContent(ctx, s.dir, api.ContentRequest{ContentName: name, Offset: off, Length: uint64(len(chunk))})
		if err != nil {
			return err
		}
		off += uint64(copy(chunk, data))
	}
	return nil
}

// begin stops the guest, unless an unfinished rollback has, and leaves the notes.
func (r *rollback) begin(ctx context.Context, o RollbackOptions) error {
	if unfinished := r.permits.notesWith(keptPrefix); len(unfinished) > 0 {
		r.kept = unfinished[0]
	} else if err := r.stop(ctx, o.Stop); err != nil {
		return err
	}
	r.kept = cmp.Or(r.kept, keptPrefix+time.Now().UTC().Format("20060102T150405Z"))
	target := targetNote(o.Snapshot, r.moment.Position)
	if err := r.permits.dropNotes(ctx, func(note string) bool { return isRollbackNote(note) && note != r.kept && note != target }); err != nil {
		return err
	}
	if err := r.permits.addNote(ctx, target); err != nil {
		return err
	}
	return r.permits.addNote(ctx, r.kept)
}

// stop shuts the guest down, and stores its firmware state.
func (r *rollback) stop(ctx context.Context, o StopOptions) error {
	if _, err := r.checkPermit(ctx); err != nil {
		return err
	}
	if saved, err := r.handle.HasManagedSave(ctx); err != nil || saved {
		return cmp.Or[error](err, fault.New(fault.Busy, "%s has saved memory: start it, or give that up with `%s`", r.Name, r.virsh("managedsave-remove")))
	}
	if err := CheckOverlays(ctx, r.handle); err != nil {
		return err
	}
	if r.state.Active() {
		if err := r.permits.addNote(ctx, restartNote); err != nil {
			return err
		}
		if err := powerOff(ctx, r.defined, o); err != nil { // the note stays, because the guest may still shut down
			return err
		}
	}
	return r.store(ctx)
}

// checkStillHere fails if the guest was started before the note could prevent that, or another host has taken it since.
func (r *rollback) checkStillHere(ctx context.Context) error {
	if state, err := r.handle.State(ctx); err != nil || state.Active() {
		return cmp.Or[error](err, fault.New(fault.Busy, "it was started meanwhile: shut it down"))
	}
	now, err := r.dir.read(ctx)
	if err == nil && now.Permit.Epoch > r.permit().Epoch {
		return errors.Join(notPermitted(r.domain, now), r.host.dropPermits(ctx, r.UUID))
	}
	return err
}

// permit returns the host's latest permit.
func (r *rollback) permit() record.Permit { return latestPermits(r.permits.names)[r.UUID] }

// keep saves the state that the guest leaves. A history can take a directory back to before an image was created, which removes
// that image with its snapshots. So only a mark is safe from it.
func (r *rollback) keep(ctx context.Context) error {
	if r.snapshot == "" {
		return fault.Ignore(fault.Exists, api.MarkSet.Do(ctx, r.dir, api.MarkRequest{Name: r.kept}))
	}
	if _, err := api.PastFind.Call(ctx, r.dir, api.PointInTime{Mark: r.kept}); err == nil {
		return nil // an unfinished rollback to a moment has kept it, and the disks may have changed since
	}
	return fault.Ignore(fault.Exists, api.SnapCreate.Do(ctx, r.dir, api.SnapCreateRequest{Snapshot: r.kept}))
}

// goBack takes the directory to the target, once the guest's disks are closed.
func (r *rollback) goBack(ctx context.Context) (err error) {
	var job api.Job
	err = WhileBusy(ctx, func() (err error) {
		if r.snapshot != "" {
			return api.SnapRollback.Do(ctx, r.dir, api.SnapRequest{Snapshot: r.snapshot})
		}
		job, err = api.PastRestore.Call(ctx, r.dir, api.RestoreRequest{At: api.PointInTime{Position: r.moment.Position}})
		return err
	})
	if err == nil && r.snapshot == "" {
		err = AwaitRestore(ctx, r.dir, job)
	}
	return err
}

// AwaitRestore polls a restore until it ends or reports an error. It returns nil only if the restore has completed.
func AwaitRestore(ctx context.Context, host api.Target, job api.Job) (err error) {
	for err == nil && job.Ending == "" && job.Error == "" && wait.Sleep(ctx, admin.RetryDelay) {
		job, err = api.JobInfo.Call(ctx, host, api.JobRequest{ID: job.ID})
	}
	if job.Ending == events.JobCompleted {
		return nil
	}
	return cmp.Or(err, ctx.Err(), prose.Errorf("its restore has not completed: %s", cmp.Or(job.Error, prose.Plain(string(job.Ending)))))
}

// fit gives the definition the disks that the guest had at the target, and the record the host's permit and definition. The
// record keeps its old firmware state, which the hook installs.
func (r *rollback) fit(ctx context.Context) (err error) {
	if r.dir, err = r.dir.site.find(ctx, r.dir.name); err != nil {
		return err
	}
	return r.dir.locked(ctx, func(image record.Device) error {
		then, err := record.Read(ctx, image)
		if err == nil {
			err = r.checkRecord(then) // the record of a moment can be read only now
		}
		if err != nil {
			return prose.Errorf("%w; `--to %s` brings the former state back", err, r.kept)
		}
		if err := r.fitDefinition(ctx, then); err != nil {
			return err
		}
		d, err := inspect(ctx, r.handle)
		if err != nil {
			return err
		}
		next := then
		next.Phase, next.Permit, next.Incoming = record.Protected, r.permit(), record.Permit{}
		if next.Permit.Host, err = r.host.Conn.Hostname(ctx); err != nil {
			return err
		}
		if next, err = capture(ctx, r.dir, r.permits, d, next); err != nil {
			return err
		}
		next.Firmware = then.Firmware
		if err := record.Write(ctx, image, next); err != nil {
			return err
		}
		return r.dir.noteGuest(ctx, next, "")
	})
}

// fitDefinition detaches the protected disks that the record then lacks, and attaches those that only it has.
func (r *rollback) fitDefinition(ctx context.Context, then record.Record) error {
	before, err := r.handle.XML(ctx, hypervisor.Inactive|hypervisor.Secure)
	if err != nil {
		return err
	}
	disks := r.Disks
	text := editElements(before, func(element string) string {
		k := disks[0]
		disks = disks[1:]
		image := k.Source.imageIn(r.label())
		if image == "" || slices.Contains(then.Disks, record.Disk{Target: k.Target.Dev, Image: image}) {
			return element
		}
		r.warn("the guest did not have the disk %s then, so that is detached", k.Target.Dev)
		return ""
	}, "domain devices disk")
	if text != before {
		if _, err := r.host.Conn.Define(ctx, text); err != nil {
			return err
		}
	}

	fitted, _ := parseDomain(text)
	old, _ := parseDomain(then.Definition)
	for _, disk := range then.Disks {
		if disk.Image == "" || fitted.hasDisk(disk.Target) {
			continue
		}
		k, _ := lists.Find(old.Disks, func(k domainDisk) bool { return k.Target.Dev == disk.Target })
		element, err := r.diskXML(ctx, disk.Target, k.Target.Bus, disk.Image, "")
		if err == nil {
			err = r.handle.AttachDisk(ctx, element, false, true)
		}
		if err != nil {
			return err
		}
		r.warn("the guest had the disk %s then, so that is attached again", disk.Target)
	}
	return r.host.applyPolicy(ctx, r.handle)
}

// checkRollback refuses the start of a guest whose disks may be from different times.
func (h *hook) checkRollback() error {
	if len(h.permits.notesWith(keptPrefix)) == 0 || slices.Contains(h.permits.notes, rolledBackNote) {
		return nil
	}
	return fault.New(fault.Busy, "%s has an unfinished rollback: repeat `guest rollback`", h.domain.Name)
}

// isLeftOff reports whether the names in [permitFolder] have a note that a guest is to run, or that it is being rolled back.
func isLeftOff(names []string, uuid string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		return name == uuid+"-"+restartNote || strings.HasPrefix(name, uuid+"-"+keptPrefix)
	})
}
