package standby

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
	"tidemark/services/replayer/internal/follow"
)

// openPollInterval is how often an export checks whether the copy is open yet.
const openPollInterval = 20 * time.Millisecond

// describe returns the copy's status. It sends no request.
func (sb *Standby) describe(context.Context) (api.Status, error) {
	s, now := sb.Dir.Status(*sb.role.Load()), time.Now()
	v := sb.health.effective(sb.health.evaluate(now))
	sb.health.mu.Lock()
	blocked, caughtUp := sb.health.blockedBy, sb.health.caughtUp
	sb.health.mu.Unlock()
	if why := cmp.Or(blocked, v.Cause); why != nil {
		s.Error = why.Error()
	}
	own := sb.Status.Copy()
	switch filling := sb.Repairer.filling.Load(); {
	case v.Condition == events.CopyAbsent:
		s.State = string(follow.Syncing)
	case filling:
		s.State = string(follow.Resyncing)
	case v.Condition == events.CopyFaulty:
		s.State = string(follow.Errored)
	case own == nil || !own.Consistent():
		s.State = string(follow.Stopped)
	default:
		s.State = string(follow.Replaying)
	}
	s.Progress = sb.Status.Progress(now)
	marks := sb.Status.Marks()
	s.Position, s.Safe, s.Applied, s.Committed = marks.Logged, marks.Safe, marks.Applied, marks.Committed
	if own != nil {
		own.Describe(&s)
	}
	s.Tag, s.FullDisk = s.Applied.Position.Tag(), diskspace.FullDisk(sb.Status.Shortage())
	head, at := sb.Heads.newest()
	if s.Position.Position > head.Logged.Position {
		head.Logged = s.Position
	}
	// A silent owner writes nothing, so its last head counts as current.
	ownerNow := events.InstantOf(now)
	if head.At != 0 {
		ownerNow = head.At + events.Instant(now.Sub(at))
	}
	s.Lag = follow.StandbyLag(head.Logged, s.Applied, ownerNow, caughtUp, now)
	return s, nil
}

// Served implements [host.Held].
func (sb *Standby) Served() (*store.Store, error) {
	own, err := sb.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.Replica, nil
}

func (sb *Standby) ServedCopy() (*follow.Copy, error) {
	if own := sb.Status.Copy(); own != nil && own.Consistent() {
		return own, nil
	}
	switch v := sb.health.last(); v.Condition {
	case events.CopyAbsent:
		return nil, errors.Join(fault.New(fault.NotReady, "the copy of %s here is not complete yet: %w", sb.Dir.Name, errAbsent), nbd.ErrWithheld)
	case events.CopyFaulty:
		return nil, fault.New(fault.NotReady, "the copy of %s here is being repaired; read at another node: %s", sb.Dir.Name, v.Cause.Error())
	default:
		return nil, fault.New(fault.NotReady, "the copy of %s here is not open yet", sb.Dir.Name)
	}
}

// Kept implements [host.Held].
func (sb *Standby) Kept() *host.Conflicts {
	if own := sb.Status.Copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// handlers returns the request handlers of the seat.
func (sb *Standby) handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(sb.Dir.ID, api.DirectoryStatus), func(ctx context.Context, _ api.Nothing) (api.Status, error) { return sb.describe(ctx) }),
		rpc.On(api.HostSubject(sb.Dir.ID, api.ImageRemove), func(_ context.Context, r api.ImageRequest) (api.Nothing, error) {
			if kept := sb.Kept(); kept != nil {
				return api.Nothing{}, kept.Remove(r.Image)
			}
			return api.Nothing{}, fault.New(fault.NotReady, "the copy of %s at node %s is not open: try again later", sb.Dir.Name, sb.Dir.Service.Node.Name)
		}),
	}
}

// Export implements [host.Held].
func (sb *Standby) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	ctx, cancel := context.WithTimeout(ctx, sb.Dir.Timeouts.Export)
	defer cancel()
	own, err := sb.ServedCopy()
	for err != nil && sb.opening() && wait.Sleep(ctx, openPollInterval) {
		own, err = sb.ServedCopy()
	}
	if err != nil {
		return nil, err
	}
	role := *sb.role.Load()
	if !role.Soft() {
		if err := sb.awaitCaughtUp(ctx, own); err != nil {
			return nil, err
		}
	}
	if image, ok := own.Replica.Lookup(name.Image); ok && image.Local() {
		return nil, fault.New(fault.NotPrimary, "image %s has the feature %s, and no content at a copy: read it at the owner's node", name, events.FeatureLocal)
	}
	export, err := host.OpenReadOnly(own.Replica, name, own.Ended(), func() {})
	if image, ok := export.Content.(*store.Image); ok && err == nil && role == events.SoftMaster && sb.Dir.Config.IsSoftMaster(sb.Dir.ID, sb.Dir.Service.Node.Name) {
		return sb.soft.Export(ctx, sb.Dir.ID, export.Info(), image, own.Replica)
	}
	return export, err
}

// opening reports whether a copy that is not served is about to be.
func (sb *Standby) opening() bool {
	condition := sb.health.last().Condition
	return !sb.Dir.Tenure.Over() && (condition == "" || condition == events.CopySound)
}

// awaitCaughtUp waits until the copy shows what the owner shows now. Without an owner no write is acknowledged, so the
// copy is read as it is.
func (sb *Standby) awaitCaughtUp(ctx context.Context, own *follow.Copy) error {
	owner, err := sb.Heads.queryOwner(ctx)
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	shown := owner.Position.Position
	if owner.Role != events.Master { // a follower shows what it has applied, perhaps with a delay
		shown = owner.Applied.Position
	}
	if err := own.Tail.AwaitApplied(ctx, shown); err != nil {
		return fault.New(fault.NotReady, "the copy of %s here is at %v, and its owner at %v: try again, or read at node %s",
			sb.Dir.Name, own.Tail.Marks().Applied.Position, shown, owner.Node)
	}
	return nil
}
