package freeze

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// Config is what a [Coordinator] needs from the other parts of its directory.
type Config struct {
	Copy      *host.Copy
	Writer    *writer.Writer
	Ops       *ops.Runner
	Checks    *ops.Checks
	Snapshots *ops.Snapshots
	Sessions  *ops.Sessions
	// AwaitClients waits for the gateways that are reconnecting.
	AwaitClients func(context.Context) error
	// Hosts returns the hosts that may write to some images, or why one of them cannot be frozen.
	Hosts    func([]events.ImageID) ([]Host, error)
	Timeouts Timeouts
}

// Coordinator does the freezes of one opening of a directory, one at a time.
type Coordinator struct {
	cfg  Config
	turn chan struct{} // contains a token during a freeze
}

// NewCoordinator returns a coordinator.
func NewCoordinator(cfg Config) *Coordinator {
	return &Coordinator{cfg: cfg, turn: make(chan struct{}, 1)}
}

// Freeze is the time from [Coordinator.Begin] until [Freeze.End].
type Freeze struct {
	*Coordinator
	hosts *group
	// writers has [ops.Sessions.Writers] of each image, from before the hosts were found.
	writers map[events.ImageID]uint64
}

// Begin freezes the hosts for the snapshot that r names. Unless it fails, the caller must call [Freeze.End] or
// [Freeze.Cancel].
func (c *Coordinator) Begin(ctx context.Context, r api.SnapRequest) (_ *Freeze, err error) {
	select {
	case c.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, fault.New(fault.Timeout, "another freeze of the directory is under way: %w", ctx.Err())
	}
	defer func() {
		if err != nil {
			<-c.turn
		}
	}()

	// Check and wait before freezing, so that guests are not frozen in vain, nor while the snapshot waits for space.
	if err := ops.CheckName(r.Snapshot); err != nil {
		return nil, err
	}
	if err := c.cfg.AwaitClients(ctx); err != nil {
		return nil, err
	}
	if err := c.cfg.Writer.AwaitSpace(ctx, diskspace.Data); err != nil {
		return nil, err
	}

	f := &Freeze{Coordinator: c, writers: map[events.ImageID]uint64{}}
	var hosts []Host
	plan := func(ctx context.Context) (err error) {
		hosts, err = f.plan(ctx, r)
		return err
	}
	if err := c.cfg.Ops.WithLock(ctx, plan); err != nil {
		return nil, err
	}
	if f.hosts, err = freezeAll(ctx, hosts, c.cfg.Timeouts); err != nil {
		return nil, errCannotFreeze(err)
	}
	return f, nil
}

func errCannotFreeze(err error) error { return fault.New(fault.Busy, "cannot freeze: %w", err) }

// plan prepares a frozen snapshot. It checks that the snapshot would be allowed, records each image's count of writers
// so that a new writer can be detected later, and returns the hosts that must be frozen. The caller holds the operation
// lock. Without that lock, a gateway that is just opening an image could be counted as a writer, but have no hold yet,
// and so not be frozen.
func (f *Freeze) plan(ctx context.Context, r api.SnapRequest) ([]Host, error) {
	if err := f.cfg.Ops.AwaitSettled(ctx); err != nil {
		return nil, err
	}
	intent, _, err := f.cfg.Snapshots.CreationIntent(r.Image, r.Snapshot)
	if err != nil {
		return nil, err
	}
	_, storeErr := f.cfg.Copy.Store.Check(intent)
	if err := cmp.Or(f.cfg.Checks.Allow(intent), storeErr); err != nil {
		return nil, err
	}

	disks := f.withoutRecord(intent.Images)
	for _, image := range disks {
		f.writers[image] = f.cfg.Sessions.Writers(image)
	}
	hosts, err := f.cfg.Hosts(disks)
	if err != nil {
		return nil, errCannotFreeze(err)
	}
	return hosts, nil
}

// withoutRecord returns the images without the one that stores a guest's record ([api.GuestImage]). That image needs no
// freeze, because it is consistent after each write, and no freeze hook is responsible for it.
func (c *Coordinator) withoutRecord(images []events.ImageID) []events.ImageID {
	record, found := c.cfg.Copy.Store.Lookup(api.GuestImage)
	return slices.DeleteFunc(slices.Clone(images), func(id events.ImageID) bool { return found && id == record.ID() })
}

// Cancel thaws the hosts, if no snapshot was taken.
func (f *Freeze) Cancel() {
	_ = f.hosts.end() // nothing depends on whether it has held
	<-f.turn
}

// End thaws the hosts after the snapshots in taken were created. If every host stayed frozen throughout, and no new
// writer has opened one of the images, End journals that the snapshots are frozen. Otherwise it returns why they are
// not.
func (f *Freeze) End(ctx context.Context, taken events.SnapshotsCreated) error {
	writersErr := f.checkWriters(f.withoutRecord(taken.Images)) // before the thaw, after which new writers are harmless
	thawErr := f.hosts.end()
	<-f.turn
	if err := cmp.Or(thawErr, writersErr); err != nil {
		return fault.New(fault.Busy, "the freeze has not held: %w", err)
	}

	var record events.SnapshotsFrozen
	for i := range taken.Images {
		record.Snapshots = append(record.Snapshots, taken.First+events.SnapshotID(i))
	}
	intend := func() (events.Event, error) { return record, nil }
	if _, err := f.cfg.Ops.Run(ctx, ops.Operation{Isolation: ops.Ordered, Frees: true, Intend: intend}); err != nil {
		return fmt.Errorf("record the freeze: %w", err)
	}
	return nil
}

// checkWriters returns an error if one of the images may have had a writer that was not frozen. That is so if the image
// was created, or was opened for writing, after the freeze began.
func (f *Freeze) checkWriters(images []events.ImageID) error {
	for _, image := range images {
		before, known := f.writers[image]
		if !known || f.cfg.Sessions.Writers(image) != before {
			return errors.New("an image was created or opened meanwhile")
		}
	}
	return nil
}

// Create serves [api.SnapCreate] with a freeze: it freezes the hosts that write to the images, takes the snapshot, and
// thaws the hosts. If the hosts did not stay frozen throughout, it removes the snapshot and fails, so that the request
// can be repeated.
func (c *Coordinator) Create(ctx context.Context, r api.SnapRequest) ([]api.Snapshot, error) {
	f, err := c.Begin(ctx, r)
	if err != nil {
		return nil, err
	}
	made, intent, err := c.cfg.Snapshots.Take(ctx, r)
	if err != nil {
		f.Cancel()
		return nil, err
	}
	if err := f.End(ctx, intent); err != nil {
		return nil, c.withdraw(ctx, intent, err)
	}
	for i := range made {
		made[i].Frozen = true
	}
	return made, nil
}

// withdraw removes all snapshots in taken, after the freeze around them has failed with the error cause. It always
// returns an error, which wraps cause and says whether the removal has succeeded.
func (c *Coordinator) withdraw(ctx context.Context, taken events.SnapshotsCreated, cause error) error {
	for i, image := range taken.Images {
		intend := func() (events.Event, error) {
			return events.SnapshotRemoved{Image: image, Snapshot: taken.First + events.SnapshotID(i)}, nil
		}
		_, err := c.cfg.Ops.Run(ctx, ops.Operation{Isolation: ops.Shared, Frees: true, Intend: intend})
		if err != nil && fault.CodeOf(err) != fault.NotFound {
			return fault.New(fault.Busy, "%w; the snapshot was taken, and cannot be removed: %w", cause, err)
		}
	}
	return fault.New(fault.Busy, "%w; the snapshot is removed again", cause)
}
