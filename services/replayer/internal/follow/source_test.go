package follow

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/replayer/internal/config"
)

// sourceAt is the directory at a site that is reached over its own connection.
func sourceAt(at *sitetest.Site) *Source {
	wire := &link.Wire{Bus: at.Bus}
	return &Source{Link: link.Over(wire, wire), Ended: context.Background(), Leave: func() {}, Directory: eastID, Timeouts: new(config.DefaultTimeouts())}
}

// fedSourceAt is sourceAt of a source that can be asked to feed.
func fedSourceAt(t *testing.T, at *sitetest.Site) *Source {
	t.Helper()
	src := sourceAt(at)
	var err error
	if src.Link.Feeds, err = feed.NewClient(at.Bus.Conn(), src.Link.Window, nil, at.Log); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(src.Link.Feeds.Close)
	return src
}

const eastID events.DirectoryID = "00112233aabbccdd"

// A source that is started again between a request and its answer never answers, and the
// connection to it goes on: a first sync must not wait for ever.
func TestLostAnswerEndsTheListingOfObjects(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	asked, err := at.Bus.Conn().Subscribe(api.HostSubject(eastID, api.SyncObjects), func(*nats.Msg) {})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = asked.Unsubscribe() }() // fails only with the connection
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	run := &objectCopier{source: sourceAt(at)}
	run.source.Timeouts.Request = 100 * time.Millisecond
	err = run.forEachPage(ctx, 1, func(api.SyncObjectsReply) {})
	if fault.CodeOf(err) != fault.Timeout || ctx.Err() != nil {
		t.Errorf("%v; the context: %v", err, ctx.Err())
	}
}

// The first head of a source of the first release may be as late over a link as each later one.
func TestFirstHeadMayBeLate(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	src := sourceAt(sitetest.Start(t, "east"))
	src.Timeouts.SourceSilence = 100 * time.Millisecond
	src.Link.Window.Fit(feed.Sample{Trip: 500 * time.Millisecond})
	began := time.Now()
	err := (&Session{Source: src}).receiveHeadsV010(t.Context())
	if waited := time.Since(began); !errors.Is(err, errLost) || waited < src.Timeouts.SourceSilence+tripsMax*500*time.Millisecond {
		t.Errorf("after %s: %v", waited, err)
	}
}

// What has come of a message is kept until a source is there that goes on with it.
func TestBegunMessageOutlivesAFailedRequest(t *testing.T) {
	t.Parallel()
	src := fedSourceAt(t, sitetest.Start(t, "west")) // it has no host that could feed
	f := &Session{Source: src, Bookmark: &Bookmark{}}
	f.Bookmark.partial = feed.Part{Sequence: 7, Data: []byte("begun")}
	if _, err := f.openJournalFeed(t.Context(), events.Mark{}); err == nil {
		t.Fatal("somebody feeds")
	}
	if f.Bookmark.partial.Sequence != 7 || string(f.Bookmark.partial.Data) != "begun" {
		t.Errorf("%+v is left", f.Bookmark.partial)
	}
}

// While a copying asks its source for nothing, because all is here, it has the source go on
// holding its layers together.
func TestHoldIsRenewedWhileNothingIsAskedFor(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	asked := make(chan uint64)
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log,
		api.SyncObjects.Handle(eastID, func(ctx context.Context, r api.SyncObjectsRequest) (api.SyncObjectsReply, error) {
			select {
			case asked <- r.Hold:
			case <-ctx.Done():
			}
			return api.SyncObjectsReply{}, fault.New(fault.NotFound, "there is no such layer")
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	run := &objectCopier{source: sourceAt(at)}
	run.source.Registration.Hold = 7
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		run.renewHold(ctx, time.Millisecond)
	}()
	for range 3 {
		if hold := <-asked; hold != 7 {
			t.Errorf("hold %d is renewed", hold)
		}
	}
	cancel()
	<-ended
}
