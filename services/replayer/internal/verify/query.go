package verify

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host/repair"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

const (
	// unpausedTries is how often the source is queried while the local replay runs. Later queries pause the replay.
	unpausedTries = 3
	// pauseTimeout limits that pause.
	pauseTimeout = 5 * time.Second
	// laggingRetryDelay is the pause before a query is repeated because the source lags this copy. After a failed query
	// the pause is ten times as long.
	laggingRetryDelay = 20 * time.Millisecond
)

// queryFunc sends one request to the source. The reply describes the source's state at or after the returned position.
type queryFunc func(ctx context.Context) (at events.Position, err error)

// queryAhead calls send to fetch a state of the source that the replica has not passed yet, so that the replica can be
// compared when its replay reaches that state. try counts the caller's attempts. The first attempts rely on the
// replica's normal lag. Later attempts pause the local replay before the query, so that the replica cannot pass the
// state. On success the caller must call release, which resumes the replay.
func (v *verification) queryAhead(ctx context.Context, try int, send queryFunc) (release func(), err error) {
	if try >= unpausedTries {
		release, err = v.queryPaused(ctx, send)
		if fault.CodeOf(err) != fault.Timeout || ctx.Err() != nil {
			return release, err
		}
		// The source is unreachable. The replay must not wait for it to return.
	}
	_, err = send(ctx)
	return func() {}, err
}

// queryPaused pauses the local replay, and queries the source with the function send. It repeats the query until the
// reply's position is at or after this copy's position. On success, the replay stays paused until the caller calls
// release.
func (v *verification) queryPaused(ctx context.Context, send queryFunc) (release func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()
	at, release := v.own.Store.PauseApply()
	for {
		remote, err := send(ctx)
		if err == nil && remote < at {
			err = sleep(ctx, laggingRetryDelay)
			if err == nil {
				continue
			}
		}
		if err != nil {
			release()
			return func() {}, err
		}
		return release, nil
	}
}

// sleep waits for d, and returns the error of ctx if that has ended.
func sleep(ctx context.Context, d time.Duration) error {
	wait.Sleep(ctx, d)
	return ctx.Err()
}

// query calls send with the current source. It retries for up to v.silence while the source is unreachable, and
// indefinitely while the copy is paused.
func (v *verification) query(ctx context.Context, send func(*follow.Source) error) (err error) {
	started := time.Now()
	for {
		var src *follow.Source
		if src, err = v.status.Source(); err == nil {
			err = send(src)
		}
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, follow.ErrPaused):
			started = time.Now()
		case !isTransient(err):
			return err
		case time.Since(started) > v.silence:
			return fault.New(fault.Timeout, "the source did not answer for %s: %w", v.silence, err)
		}
		wait.Sleep(ctx, 10*laggingRetryDelay)
	}
}

// isTransient reports whether a retry may succeed: the source's process or the link has ended, or the source is not
// ready. An error that the source itself returned is always a [*fault.Error].
func isTransient(err error) bool {
	var coded *fault.Error
	switch code := fault.CodeOf(err); code {
	case fault.Timeout, fault.NotReady:
		return true
	case fault.Internal: // CodeOf gives Internal for plain errors too, such as a closed connection
		return !errors.As(err, &coded)
	default:
		return false
	}
}

// await polls done until it returns true. It fails if the source is silent for v.silence.
func (v *verification) await(ctx context.Context, done func() bool) error {
	delay := wait.Backoff{First: time.Millisecond, Max: 10 * laggingRetryDelay}
	for silenceStart := time.Now(); !done(); {
		quiet := time.Duration(v.status.Lag(time.Now()).SilentFor * float64(time.Second))
		if v.status.IsHalted() {
			silenceStart = time.Now()
		}
		if min(quiet, time.Since(silenceStart)) > v.silence {
			return fault.New(fault.Timeout, "no message from the source for %s", quiet.Round(time.Second))
		}
		if err := sleep(ctx, delay.Next()); err != nil {
			return err
		}
	}
	return nil
}

// remote returns the source as the other side of the comparison. Its requests use the link's bulk connection, and are
// repeated as by [verification.query].
func (v *verification) remote() *repair.Remote {
	send := func(ctx context.Context, call api.Call) error {
		return v.query(ctx, func(s *follow.Source) error {
			ctx, cancel := s.RequestContext(ctx, s.Timeouts.VerifyRequest)
			defer cancel()
			v.sourceSite = s.Site
			v.lane = s.Link.SyncLane
			return api.ToHost(s.Link.Bulk.Conn(), s.Directory).Send(ctx, call)
		})
	}
	return &repair.Remote{To: api.TargetFunc(send), Site: v.dir.Service.Node.Site.UUID, Lane: func() *bandwidth.Lane { return v.lane }}
}
