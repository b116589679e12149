package replayer

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// verifyTries is how often a source is asked while the replay here goes on, before it is
	// held for as long as the source is asked.
	verifyTries = 3
	// verifyHold bounds that time.
	verifyHold = 5 * time.Second
	// verifyRetry is the pause before a source is asked again.
	verifyRetry = 20 * time.Millisecond
)

// question is asked of a source. The answer holds at a position or behind it.
type question func(ctx context.Context, src *source) (at events.Position, err error)

// ahead asks the source for something that this copy should not have passed. From some try on
// it makes sure of that: the replay here stands still from before the question is asked until
// release is called.
func (v *verification) ahead(ctx context.Context, try int, ask question) (release func(), err error) {
	if try >= verifyTries {
		release, err = v.held(ctx, ask)
		if fault.CodeOf(err) != fault.Timeout || ctx.Err() != nil {
			return release, err
		}
		// The source is out of reach; the replay does not wait until it is back.
	}
	_, err = v.ask(ctx, ask)
	return func() {}, err
}

// held asks a source until it is where this copy stands, which is held there. Without an error
// it is so until release is called.
func (v *verification) held(ctx context.Context, ask question) (release func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, verifyHold)
	defer cancel()
	at, release := v.own.Replica.PauseApply()
	for {
		theirs, err := v.ask(ctx, ask)
		if err == nil && theirs < at {
			err = pauseOrEnd(ctx, verifyRetry)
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

func pauseOrEnd(ctx context.Context, d time.Duration) error {
	wait.Sleep(ctx, d)
	return ctx.Err()
}

// ask asks the source that is followed, again and again while it is out of reach or the copy is paused.
func (v *verification) ask(ctx context.Context, ask question) (at events.Position, err error) {
	for started := time.Now(); ; {
		var src *source
		if src, err = v.standing.followed(); err == nil {
			at, err = ask(ctx, src)
		}
		switch {
		case err == nil:
			return at, nil
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.Is(err, errPaused):
			started = time.Now()
		case !passing(err):
			return 0, err
		case time.Since(started) > v.dir.timeouts.Verify:
			return 0, fault.New(fault.Timeout, "the source did not answer for %s: %w", v.dir.timeouts.Verify, err)
		}
		wait.Sleep(ctx, 10*verifyRetry)
	}
}

// passing reports whether an error may be gone when the source is asked again: its process or
// the link to it has ended, or it is not ready yet.
func passing(err error) bool {
	var coded *fault.Error
	switch code := fault.CodeOf(err); code {
	case fault.Timeout, fault.NotReady:
		return true
	case fault.Internal: // the connection was closed; what the source itself says has a code
		return !errors.As(err, &coded)
	default:
		return false
	}
}

// await waits until done is closed, or this copy has applied everything up to a position:
// then done never will be, unless it was just now.
func (v *verification) await(ctx context.Context, done <-chan struct{}, upTo events.Position) (happened bool, err error) {
	look := time.NewTicker(time.Second)
	defer look.Stop()
	for listening := time.Now(); ; {
		changed, passed := v.own.Tail.Changed(), v.own.Tail.Marks().Applied.Position >= upTo
		select {
		case <-done:
			return true, nil
		default:
		}
		if passed {
			return false, nil
		}
		select {
		case <-done:
		case <-changed:
		case <-look.C:
			quiet := time.Duration(v.standing.behind(time.Now()).Unheard * float64(time.Second))
			if v.standing.isHalted() {
				listening = time.Now()
			}
			if min(quiet, time.Since(listening)) > v.dir.timeouts.Verify {
				return false, fault.New(fault.Timeout, "nothing was heard of the source for %s", quiet.Round(time.Second))
			}
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}

// askVerify asks for digests.
func askVerify[Reply any](ctx context.Context, s *source, kind string, request any) (Reply, error) {
	ctx, cancel := s.during(ctx, s.timeouts.VerifyRequest)
	defer cancel()
	return rpc.Call[Reply](ctx, s.link.Bulk.Conn(), api.HostSubject(s.directory, kind), request)
}

// objects asks for the digests of an image's or snapshot's objects from an index on.
func (v *verification) objects(ctx context.Context, view store.View, from uint64) (page host.VerifyObjectsReply, err error) {
	_, err = v.ask(ctx, func(ctx context.Context, src *source) (at events.Position, err error) {
		page, err = askVerify[host.VerifyObjectsReply](ctx, src, api.VerifyObjects,
			api.VerifyObjectsRequest{Site: v.site(), Image: view.Image, Snapshot: view.Snapshot, From: from})
		return 0, err
	})
	if err == nil && page.Next != 0 && page.Next <= from {
		err = fault.New(fault.Corrupt, "the source lists objects from %d on behind those from %d on", page.Next, from)
	}
	return page, err
}
