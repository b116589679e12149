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
	"tidemark/internal/host/source"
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

func TestFollowerOfTheSameSiteGoesInsideByTheLevelOfItsHost(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	for level, listening := range map[events.Level]events.DirectoryID{events.LevelOldest: eastID, events.LevelPasses: api.Inside(eastID)} {
		stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log,
			answering(api.SyncCheck, eastID, api.SyncCheckReply{Level: level}),
			answering(api.PositionLast, eastID, api.PositionLastReply{Level: level}),
			answering(source.SyncBegin, listening, source.SyncBeginReply{}),
			answering(api.PositionReport, listening, api.PositionReportReply{}))
		if err != nil {
			t.Fatal(err)
		}
		src := sourceAt(at)
		src.peer.SameSite = true
		if err := errors.Join(src.Register(t.Context(), events.Mark{}, false), src.Unregister(t.Context())); err != nil {
			t.Errorf("level %d: %v", level, err)
		}
		stop()
	}
}

func TestJournalOfAHostOfThePreviousLevelIsReadAtJetStream(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	stream := events.Stream{Name: "JOURNAL_x", Subjects: []string{"tidemark.test.x"}, MaxBytes: 1 << 20}
	if _, err := at.Bus.OpenLog(t.Context(), stream); err != nil {
		t.Fatal(err)
	}
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, answering(api.SyncCheck, eastID, api.SyncCheckReply{}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if _, err := sourceAt(at).ReadJournal(t.Context(), stream.Name); err != nil {
		t.Error(err)
	}
}

func answering[Body, Reply any](request api.HostRequest[Body, Reply], id events.DirectoryID, reply Reply) rpc.Handler {
	return request.Handle(id, func(context.Context, Body) (Reply, error) { return reply, nil })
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
