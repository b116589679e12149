package admin

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// AwaitReceived waits until a replica has every change that its primary made up to the time when. It returns at once if
// when is zero or the directory is primary. If the primary is silent, or the timeout passes first, it returns an error
// that says how far the replica has come. It does not diagnose other obstacles, so a caller should prefer an error from
// [Client.FindMoment].
func (c *Client) AwaitReceived(ctx context.Context, d api.Directory, when events.Instant, timeout time.Duration) error {
	if when == 0 || d.Role == events.Master {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lacking := fault.New(fault.NotReady, "the replica of %s here does not say which changes it has; repeat the command", d.Name)
	for {
		s, err := api.DirectoryStatus.Call(ctx, c.HostUnlessStalled(d), api.Nothing{})
		if err != nil {
			return lacking
		}
		hostNow := cmp.Or(s.Now, events.InstantOf(time.Now()))
		until := receivedUntil(s, hostNow.Time())
		if when <= until {
			return nil
		}
		lacking = fault.New(fault.NotFound, "the replica of %s here may lack the changes after %s; `--at %v` takes the newest state that it has",
			d.Name, localTime(until), s.Position.Position)
		if s.Lag.SilentFor > 0 || s.Ended != nil || !wait.Sleep(ctx, RetryDelay) {
			return lacking
		}
	}
}

// receivedUntil returns the time up to which a replica's journal has all changes of its primary, given the replica's
// status. That is at least the time of the last entry received. It can be later if the replica has received everything
// that the primary announced, but never later than the time at which the primary was last heard.
func receivedUntil(s api.Status, now time.Time) events.Instant {
	var silence float64
	switch {
	case s.Ended != nil: // the primary was removed, and may have made more changes before that
		return s.Position.Time
	// The sum is the primary's count of entries. Lag alone does not show that entries have yet to arrive, because a
	// delayed replica receives entries before it applies them.
	case s.Position.Entries < s.Applied.Entries+s.Lag.Entries:
		return s.Position.Time
	case s.Lag.Entries == 0 && s.Lag.Seconds > 0: // a paused replica reports the time since the last contact only here
		silence = s.Lag.Seconds
	case s.Lag.SilentFor > 0 || s.State == api.Replaying:
		silence = s.Lag.SilentFor
	default:
		return s.Position.Time
	}
	// A status does not report a silence shorter than SilenceGrace, so at least that much is assumed.
	silentFor := max(time.Duration(silence*float64(time.Second)), api.SilenceGrace)
	heard := now.Add(-silentFor)
	return max(s.Position.Time, events.InstantOf(heard))
}
