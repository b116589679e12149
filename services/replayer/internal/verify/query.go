package verify

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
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

// queryFunc sends one request to a source. The reply describes the source's state at or after the returned position.
type queryFunc func(ctx context.Context, src *follow.Source) (at events.Position, err error)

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
	_, err = v.query(ctx, send)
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
		remote, err := v.query(ctx, send)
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
func (v *verification) query(ctx context.Context, send queryFunc) (at events.Position, err error) {
	started := time.Now()
	for {
		var src *follow.Source
		if src, err = v.status.Source(); err == nil {
			at, err = send(ctx, src)
		}
		switch {
		case err == nil:
			return at, nil
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.Is(err, follow.ErrPaused):
			started = time.Now()
		case !isTransient(err):
			return 0, err
		case time.Since(started) > v.silence:
			return 0, fault.New(fault.Timeout, "the source did not answer for %s: %w", v.silence, err)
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

// await waits for done, a channel that the replay closes on reaching some state at or before the position upTo. It
// returns true when done is closed, and false once the copy has applied everything up to upTo without that. It fails if
// the source is silent for v.silence.
func (v *verification) await(ctx context.Context, done <-chan struct{}, upTo events.Position) (closed bool, err error) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	silenceStart := time.Now()
	for {
		changed := v.own.Applier.Changed()
		passed := v.own.Applier.Marks().Applied.Position >= upTo
		if wait.Fired(done) {
			return true, nil
		}
		if passed {
			return false, nil
		}
		select {
		case <-done:
		case <-changed:
		case <-tick.C:
			quiet := time.Duration(v.status.Lag(time.Now()).SilentFor * float64(time.Second))
			if v.status.IsHalted() {
				silenceStart = time.Now()
			}
			if min(quiet, time.Since(silenceStart)) > v.silence {
				return false, fault.New(fault.Timeout, "no message from the source for %s", quiet.Round(time.Second))
			}
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}

// overBulk returns the target for requests for digests, which use the link's bulk connection.
func overBulk(s *follow.Source) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		ctx, cancel := s.RequestContext(ctx, s.Timeouts.VerifyRequest)
		defer cancel()
		return api.ToHost(s.Link.Bulk.Conn(), s.Directory).Send(ctx, call)
	})
}
