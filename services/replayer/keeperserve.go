package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// openedWait is how often an export checks whether the copy is open yet.
const openedWait = 20 * time.Millisecond

// status describes the copy. It asks nobody.
func (k *keeper) status(context.Context) (api.Status, error) {
	s, now := k.dir.Status(*k.role.Load()), time.Now()
	v := k.health.vote(k.health.judge(now))
	k.health.mu.Lock()
	waits, level := k.health.waits, k.health.level
	k.health.mu.Unlock()
	if why := cmp.Or(waits, v.cause); why != nil {
		s.Error = why.Error()
	}
	own := k.standing.copy()
	switch filling := k.mender.filling.Load(); {
	case v.condition == events.CopyAbsent:
		s.State = string(Syncing)
	case filling:
		s.State = string(Resyncing)
	case v.condition == events.CopyFaulty:
		s.State = string(Errored)
	case own == nil || !own.complete():
		s.State = string(Stopped)
	default:
		s.State = string(Replaying)
	}
	s.Progress = k.standing.Progress(now)
	marks := k.standing.marks()
	s.Position, s.Safe, s.Applied, s.Committed = marks.Logged, marks.Safe, marks.Applied, marks.Committed
	if own != nil {
		own.Describe(&s)
	}
	s.Tag, s.FullDisk = s.Applied.Position.Tag(), diskspace.FullDisk(k.standing.shortage())
	head, at := k.heads.newest()
	if s.Position.Position > head.Logged.Position {
		head.Logged = s.Position
	}
	// An owner that is silent writes nothing, so only what it has said counts.
	said := events.InstantOf(now)
	if head.At != 0 {
		said = head.At + events.Instant(now.Sub(at))
	}
	s.Lag = StandbyLag(head.Logged, s.Applied, said, level, now)
	return s, nil
}

// Served implements [host.Held].
func (k *keeper) Served() (*store.Store, error) {
	own, err := k.served()
	if err != nil {
		return nil, err
	}
	return own.Replica, nil
}

func (k *keeper) served() (*ownCopy, error) {
	if own := k.standing.copy(); own != nil && own.complete() {
		return own, nil
	}
	switch v := k.health.last(); v.condition {
	case events.CopyAbsent:
		return nil, errors.Join(fault.New(fault.NotReady, "the copy of %s here is not complete yet: %w", k.dir.Name, errAbsent), nbd.ErrWithheld)
	case events.CopyFaulty:
		return nil, fault.New(fault.NotReady, "the copy of %s here is being mended; read at another node: %s", k.dir.Name, v.cause.Error())
	default:
		return nil, fault.New(fault.NotReady, "the copy of %s here is not open yet", k.dir.Name)
	}
}

// Kept implements [host.Held].
func (k *keeper) Kept() *host.Conflicts {
	if own := k.standing.copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// handlers answer at the seat.
func (k *keeper) handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(k.dir.ID, api.DirectoryStatus), func(ctx context.Context, _ api.Nothing) (api.Status, error) { return k.status(ctx) }),
		rpc.On(api.HostSubject(k.dir.ID, api.ImageRemove), func(_ context.Context, r api.ImageRequest) (api.Nothing, error) {
			if kept := k.Kept(); kept != nil {
				return api.Nothing{}, kept.Remove(r.Image)
			}
			return api.Nothing{}, fault.New(fault.NotReady, "the copy of %s at node %s is not open: try again later", k.dir.Name, k.dir.Service.Node.Name)
		}),
	}
}

// Export implements [host.Held].
func (k *keeper) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	ctx, cancel := context.WithTimeout(ctx, k.dir.timeouts.Export)
	defer cancel()
	own, err := k.served()
	for err != nil && k.opening() && wait.Sleep(ctx, openedWait) {
		own, err = k.served()
	}
	if err != nil {
		return nil, err
	}
	role := *k.role.Load()
	if !role.Soft() {
		if err := k.awaitLevel(ctx, own); err != nil {
			return nil, err
		}
	}
	if image, ok := own.Replica.Lookup(name.Image); ok && image.Local() {
		return nil, fault.New(fault.NotPrimary, "image %s has the feature %s, and no content at a copy: read it at the owner's node", name, events.FeatureLocal)
	}
	export, err := host.OpenReadOnly(own.Replica, name, own.Ended(), func() {})
	if image, ok := export.Content.(*store.Image); ok && err == nil && role == events.SoftMaster && k.dir.configured.writtenAt(k.dir.ID, k.dir.Service.Node.Name) {
		return k.soft.export(ctx, k.dir.ID, export.Info(), image, own.Replica)
	}
	return export, err
}

// opening reports whether files that are not served are about to be.
func (k *keeper) opening() bool {
	condition := k.health.last().condition
	return !k.dir.Tenure.Over() && (condition == "" || condition == events.CopySound)
}

// awaitLevel waits until the copy shows what the owner does now. Without an owner nothing is acknowledged, and the
// copy is read as it is.
func (k *keeper) awaitLevel(ctx context.Context, own *ownCopy) error {
	owner, err := k.heads.ask(ctx)
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	shown := owner.Position.Position
	if owner.Role != events.Master { // a follower shows what it has applied, perhaps with a delay
		shown = owner.Applied.Position
	}
	if err := own.Tail.AwaitApplied(ctx, shown); err != nil {
		return fault.New(fault.NotReady, "the copy of %s here is at %v, and its owner at %v: try again, or read at node %s",
			k.dir.Name, own.Tail.Marks().Applied.Position, shown, owner.Node)
	}
	return nil
}
