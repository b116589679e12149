package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// DrillClone is a writable directory for a drill (a rehearsal of a fail-over). It starts with the content that another
// directory had at some point.
type DrillClone struct {
	api.Directory
	Point api.ResolvedPoint
	// Age is the time before the cloning whose writes the clone may lack.
	Age time.Duration
}

// CloneForDrill clones a replica or a primary for a drill, which is a rehearsal of the named fail-over plan, and waits
// until the clone is built. at is the point in the source's past to clone, and zero means the newest state. A clone
// that fails stays until [Client.RemoveDrillClones] removes it.
func (c *Client) CloneForDrill(ctx context.Context, plan string, source api.Directory, at api.PointInTime) (DrillClone, error) {
	// The status is read before the point is found, so that the clone's data is no older than the status implies.
	status, err := c.cloneableStatus(ctx, source)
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
	// A point from a vault need not be the last change before the requested time, so the age counts from the point's time.
	if vault.Number != 0 {
		at.Time = point.Time
	}

	clone := DrillClone{Point: point, Age: ageAt(status, at, point, time.Now())}
	request := api.DrillCloneRequest{Plan: plan, Source: source.ID, At: point, Vault: vault}
	clone.Directory, err = api.DrillClone.Call(ctx, c.Retry().To(c), request)
	for err == nil && clone.State != overview.Mapped {
		if why := cmp.Or(clone.ShortError(), prose.Plain(clone.Reason)); why != "" {
			return clone, prose.Errorf("the clone of %s cannot be built: %s", source.Name, why)
		}
		if !wait.Sleep(ctx, RetryDelay) {
			return clone, fmt.Errorf("the clone of %s is still being built: %w", source.Name, ctx.Err())
		}
		clone.Directory, err = c.Resolve(ctx, events.DirectoryName{Pool: clone.Pool, Path: clone.Path})
	}
	return clone, err
}

// cloneableStatus returns the status of a directory that is about to be cloned. A clone is made from the directory's
// history of past states, and a replica's history begins only shortly after its first sync. cloneableStatus therefore
// first waits a while for that sync to end and the history to begin.
func (c *Client) cloneableStatus(ctx context.Context, d api.Directory) (api.Status, error) {
	// The error is dropped, because the caller's search for the point to clone explains what is missing.
	_ = c.Retry().Do(ctx, func(ctx context.Context) error {
		status, err := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
		if err != nil {
			return err
		}
		if status.Applied.Position == 0 { // a copy that has applied nothing cannot know whether it is to keep a history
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

// DataAge returns how old a copy's data is: the copy may lack the writes of that period before now. s is the copy's
// status. The age is zero for a primary that has not been replaced. A replica that has everything its primary announces
// is not old, however long ago the last write was. A replica that is cut off from its primary ages from the last
// contact.
func DataAge(s api.Status, now time.Time) time.Duration {
	now = laterClock(s, now)
	lag := time.Duration(s.Lag.Seconds * float64(time.Second))
	switch {
	case s.Role == events.Master && s.Replaced == nil:
		return 0
	case s.Replaced != nil && s.Replaced.At != 0: // a replaced primary's last entry is a claim, which is newer than its data
		lag = max(lag, now.Sub(s.Replaced.At.Time()))
	case s.Ahead != nil && s.Ahead.ReplacedAt != 0: // another site was promoted over this copy's history
		lag = max(lag, now.Sub(s.Ahead.ReplacedAt.Time()))
	case s.Ahead != nil && s.Ahead.Known && s.Split == nil: // a replica that knows its last contact, and has not diverged
		if s.Now != 0 && !s.Ahead.Measured { // the host has not measured the time since that contact
			return max(lag, now.Sub(s.Ahead.LastSeen.Time()))
		}
		return lag
	}
	// Any write after the last applied entry may be missing, so the data is at least as old as that entry.
	return max(lag, now.Sub(s.Applied.Time.Time()))
}

// ageAt returns how old the data of a drill's clone is: the clone may lack the writes of that period before now. s is
// the status of the source copy. at is the requested point in its past, or zero for the newest state, and found is the
// point that was chosen for at.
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

// RemoveDrillClones removes all directories that were cloned for drills (rehearsals) of a fail-over plan, even those
// that are in use. It waits until they are gone, and returns them.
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

// WriteAt writes p at an offset. It returns only when the data is flushed, regardless of its last argument.
func (g GuestImage) WriteAt(ctx context.Context, p []byte, offset uint64, _ bool) error {
	for part := range slices.Chunk(p, api.GuestBytesMax) {
		if err := api.GuestWrite.Do(ctx, g.host, api.GuestData{Offset: offset, Data: part}); err != nil {
			return err
		}
		offset += uint64(len(part))
	}
	return nil
}
