package gateway

import (
	"context"
	"errors"
	"testing"

	"tidemark/internal/proto/clientproto"
)

func TestAsyncReadWaitsForACachedWrite(t *testing.T) {
	withCrowdedCache(t, func(r *cacheRig) {
		r.image.AsyncReads(r.t.Context())(make([]byte, 1), 0, func(error) {})
		if r.reply(crowdedCount - 1); r.calls.inFlight != 0 {
			r.t.Error("the read overtakes the last write")
		}
		if r.reply(1); r.calls.inFlight != 1 {
			r.t.Error("the read is not sent")
		}
	})
}

// The NBD server gives the buffer of a failed read to another request, so a late answer must not fill it.
func TestEndedAsyncReadsFailAndLeaveTheirBuffers(t *testing.T) {
	t.Parallel()
	for _, why := range []error{context.Canceled, errAbandoned} {
		l := &link{clientEnv: &clientEnv{}, stage: serving, conn: muteConn(), users: 1}
		image := &Image{link: l, hold: &hold{}}
		ctx, cancel := context.WithCancel(t.Context())
		read, p, results := image.AsyncReads(ctx), []byte("old"), make(chan error, 2)
		read(p, 0, func(err error) { results <- err })
		map[error]func(){context.Canceled: cancel, errAbandoned: image.Abandon}[why]()
		sent := <-results
		read(p, 0, func(err error) { results <- err })
		if later := <-results; !errors.Is(sent, why) || !errors.Is(later, why) {
			t.Errorf("after %v, a sent read gets %v, and a later one %v", why, sent, later)
		}
		l.mu.Lock()
		err := l.handleAnswer(clientproto.Answer{ID: 1, Body: []byte("new")}, nil)
		l.unlock()
		if err != nil || string(p) != "old" || len(results) > 0 {
			t.Errorf("after %v, a late answer leaves %q and %d more results: %v", why, p, len(results), err)
		}
	}
}
