package replayer

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
)

// sourceAt is the directory at a site that is reached over its own connection.
func sourceAt(at *sitetest.Site) *source {
	wire := &link.Wire{Bus: at.Bus}
	return &source{link: link.Over(wire, wire), ended: context.Background(), leave: func() {}, directory: eastID, timeouts: new(DefaultTimeouts())}
}

// fedSourceAt is sourceAt of a source that can be asked to feed.
func fedSourceAt(t *testing.T, at *sitetest.Site) *source {
	t.Helper()
	src := sourceAt(at)
	var err error
	if src.link.Feeds, err = feed.NewClient(at.Bus.Conn(), src.link.Window, at.Log); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(src.link.Feeds.Close)
	return src
}

// A source that is started again between a request and its answer never answers, and the
// connection to it goes on: a first sync must not wait for ever.
func TestLostAnswerEndsTheListingOfObjects(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	asked, err := at.Bus.Conn().Subscribe(api.HostSubject(eastID, api.SyncObjects), func(*nats.Msg) {})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = asked.Unsubscribe() }() // fails only with the connection
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.Patience)
	defer cancel()
	run := &copying{source: sourceAt(at)}
	run.source.timeouts.Request = 100 * time.Millisecond
	err = run.pages(ctx, 1, func(api.SyncObjectsReply) {})
	if fault.CodeOf(err) != fault.Timeout || ctx.Err() != nil {
		t.Errorf("%v; the context: %v", err, ctx.Err())
	}
}

// The first head of a source of the first release may be as late over a link as each later one.
func TestFirstHeadMayBeLate(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	src := sourceAt(sitetest.Start(t, "east"))
	src.timeouts.SourceSilence = 100 * time.Millisecond
	src.link.Window.Fit(feed.Sample{Trip: 500 * time.Millisecond})
	began := time.Now()
	err := (&following{src: src}).hear(t.Context())
	if waited := time.Since(began); !errors.Is(err, errLost) || waited < src.timeouts.SourceSilence+tripsMax*500*time.Millisecond {
		t.Errorf("after %s: %v", waited, err)
	}
}

// What has come of a message is kept until a source is there that goes on with it.
func TestBegunMessageOutlivesAFailedRequest(t *testing.T) {
	t.Parallel()
	src := fedSourceAt(t, sitetest.Start(t, "west")) // where nobody feeds
	f := &following{src: src, bookmark: &bookmark{}}
	f.bookmark.begun = feed.Part{Sequence: 7, Data: []byte("begun")}
	if _, err := f.openJournalFeed(t.Context(), events.Mark{}); err == nil {
		t.Fatal("somebody feeds")
	}
	if f.bookmark.begun.Sequence != 7 || string(f.bookmark.begun.Data) != "begun" {
		t.Errorf("%+v is left", f.bookmark.begun)
	}
}
