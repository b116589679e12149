package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// DrillClone is a directory that takes writes, and starts as another was at a point.
type DrillClone struct {
	api.Directory
	Point api.ResolvedPoint
	// Age is the time before the cloning whose writes the clone may lack.
	Age time.Duration
}

// CloneForDrill clones a replica or a primary for a plan's drill, and waits until the clone is built. The zero at is the
// newest moment. A clone that fails stays until [Client.RemoveDrillClones].
func (c *Client) CloneForDrill(ctx context.Context, plan string, source api.Directory, at api.PointInTime) (DrillClone, error) {
	status, err := c.cloneableStatus(ctx, source) // before the point is found, so that the point is no older than this says
	if err != nil {
		return DrillClone{}, err
	}
	if len(status.Quarantined) > 0 && at == (api.PointInTime{}) {
		return DrillClone{}, fault.New(fault.Corrupt, "image %s of %s is quarantined here, and lacks its newest writes: see `%s`",
			status.Quarantined[0].Image, source.Name, hints.Command("mirror", "status", source.Name))
	}
	point, vault, err := c.FindMoment(ctx, source, at, c.cfg.Timeouts.Details, func(string, ...any) {})
	if err != nil {
		return DrillClone{}, err
	}
	if vault.Number != 0 { // a retained point need not be the last change before the time
		at.Time = point.Time
	}

	clone := DrillClone{Point: point, Age: ageAt(status, at, point, time.Now())}
	request := api.DrillCloneRequest{Plan: plan, Source: source.ID, At: point, Vault: vault}
	clone.Directory, err = api.DrillClone.Call(ctx, c.Retry().To(c), request)
	for err == nil && clone.State != overview.Mapped {
		if why := cmp.Or(clone.Error, clone.Reason); why != "" {
			return clone, fmt.Errorf("the clone of %s cannot be built: %s", source.Name, strings.TrimPrefix(why, "directory "+clone.Name+": "))
		}
		if !wait.Sleep(ctx, RetryDelay) {
			return clone, fmt.Errorf("the clone of %s is still being built: %w", source.Name, ctx.Err())
		}
		clone.Directory, err = c.Resolve(ctx, events.DirectoryName{Pool: clone.Pool, Path: clone.Path})
	}
	return clone, err
}

// cloneableStatus returns a directory's status. It first waits a while for a history that is about to begin, as that of
// a replica does just after its first sync.
func (c *Client) cloneableStatus(ctx context.Context, d api.Directory) (api.Status, error) {
	_ = c.Retry().Do(ctx, func(ctx context.Context) error { // the search for the point explains what is missing
		status, err := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
		if err != nil {
			return err
		}
		if status.Applied.Position == 0 { // so the copy cannot know whether it is to keep a history
			return fault.New(fault.NotReady, "the first sync has not ended")
		}
		past, err := api.PastInfo.Call(ctx, c.HostOnce(d), api.Nothing{})
		if err == nil && past.KeepSeconds > 0 && past.Reaches == nil {
			return fault.New(fault.NotReady, "the history has not begun")
		}
		return err
	})
	return api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
}

// DataAge returns the time before now whose writes a copy may lack. A replica that has all that its primary announces
// is not old, however long ago the last write was. One that is cut off ages from its last contact.
func DataAge(s api.Status, now time.Time) time.Duration {
	now = laterClock(s, now)
	lag := time.Duration(s.Lag.Seconds * float64(time.Second))
	switch {
	case s.Role == events.Master && s.Replaced == nil:
		return 0
	case s.Replaced != nil && s.Replaced.At != 0: // its last claim is newer than its data
		lag = max(lag, now.Sub(s.Replaced.At.Time()))
	case s.Ahead != nil && s.Ahead.ReplacedAt != 0:
		lag = max(lag, now.Sub(s.Ahead.ReplacedAt.Time()))
	case s.Ahead != nil && s.Ahead.Known && s.Split == nil:
		if s.Now != 0 && !s.Ahead.Measured {
			return max(lag, now.Sub(s.Ahead.LastSeen.Time()))
		}
		return lag
	}
	return max(lag, now.Sub(s.Applied.Time.Time())) // nothing shows that its last entry was still the newest later
}

// ageAt is [DataAge] for the point that was found for at.
func ageAt(s api.Status, at api.PointInTime, found api.ResolvedPoint, now time.Time) time.Duration {
	if at == (api.PointInTime{}) {
		return DataAge(s, now)
	}
	return max(DataAge(s, now), now.Sub(cmp.Or(at.Time, found.Time).Time()))
}

// PlanDrills returns what the site knows of a plan's drills, with their clones. It is zero for an unknown plan.
func (c *Client) PlanDrills(ctx context.Context, plan string) (api.PlanDrills, error) {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if i := slices.IndexFunc(site.Drills, func(p api.PlanDrills) bool { return p.Plan == plan }); i >= 0 {
		return site.Drills[i], nil
	}
	return api.PlanDrills{}, err
}

// RemoveDrillClones removes all clones of a plan, also open ones, and returns them when they are gone.
func (c *Client) RemoveDrillClones(ctx context.Context, plan string) ([]api.Directory, error) {
	found, err := c.PlanDrills(ctx, plan)
	for _, d := range found.Clones {
		err = errors.Join(err, api.DrillRemove.Do(ctx, c, api.DrillRemoveRequest{Plan: plan, ID: d.ID}))
	}
	left := found
	for err == nil && len(left.Clones) > 0 {
		if !wait.Sleep(ctx, RetryDelay) {
			return nil, fmt.Errorf("%s is still being removed: %w", left.Clones[0].Name, ctx.Err())
		}
		left, err = c.PlanDrills(ctx, plan)
	}
	return found.Clones, err
}

// GuestImage is the [api.GuestImage] of a directory. It can be read at a replica too, and written only in a drill's clone.
type GuestImage struct{ host api.Target }

// GuestImage returns the image with a guest's record. If there is none, a read fails with [fault.NotFound].
func (c *Client) GuestImage(d api.Directory) GuestImage { return GuestImage{c.HostUnlessStalled(d)} }

// ReadAt fills p from an offset.
func (g GuestImage) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	for part := range slices.Chunk(p, api.GuestBytesMax) {
		got, err := api.GuestRead.Call(ctx, g.host, api.ByteRange{Offset: offset, Length: uint64(len(part))})
		if err != nil {
			return err
		}
		if copy(part, got.Data) != len(part) {
			return fault.New(fault.Corrupt, "the host has sent %d bytes instead of %d", len(got.Data), len(part))
		}
		offset += uint64(len(part))
	}
	return nil
}

// WriteAt writes p at an offset, and always returns only when it is flushed.
func (g GuestImage) WriteAt(ctx context.Context, p []byte, offset uint64, _ bool) error {
	for part := range slices.Chunk(p, api.GuestBytesMax) {
		if err := api.GuestWrite.Do(ctx, g.host, api.GuestData{Offset: offset, Data: part}); err != nil {
			return err
		}
		offset += uint64(len(part))
	}
	return nil
}
