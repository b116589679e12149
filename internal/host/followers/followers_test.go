package followers_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/followers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// foldFollowers starts a site with a fold of its followers, and returns what a follower reports there.
func foldFollowers(t *testing.T) (at *sitetest.Site, tracker *followers.Tracker, report events.PositionCommitted, stopFold func()) {
	t.Helper()
	at = sitetest.Start(t, "east")
	tracker = followers.NewTracker(at.Node)
	stopFold = sitetest.Run(t, func(ctx context.Context) error {
		if err := tracker.Follow(ctx, at.Bus); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	})
	report = events.PositionCommitted{
		Directory: "00112233aabbccdd", Client: "west.node", Site: at.Node.Site.UUID, Role: events.Slave, State: events.ClientConnected,
	}
	if err := tracker.AwaitLoaded(t.Context()); err != nil {
		t.Fatal(err)
	}
	return at, tracker, report, stopFold
}

// POSITIONS retains one message for each follower, so a report can replace a disconnect before any reader has seen it.
func TestDisconnectOutlastsConcurrentReport(t *testing.T) {
	t.Parallel()
	at, tracker, report, _ := foldFollowers(t)
	ctx := t.Context()
	for round := range 200 {
		if err := tracker.Register(ctx, at.Bus, report); err != nil {
			t.Fatal(err)
		}
		reported := make(chan error)
		go func() {
			_, err := at.Bus.Publish(ctx, events.StreamPositions, &report)
			reported <- err
		}()
		done, err := tracker.Disconnect(ctx, at.Bus, report.Directory, report.Client)
		if err = errors.Join(err, <-reported); err != nil || len(done) != 1 {
			t.Fatalf("round %d: disconnected %v: %v", round, done, err)
		}
		if len(tracker.Disconnected(report.Directory)) != 1 {
			t.Fatalf("round %d: the disconnect is lost", round)
		}
	}
}

// A disconnect that is repeated over a newer registration would let the journal be trimmed under the follower.
func TestOverruleYieldsToRegistration(t *testing.T) {
	t.Parallel()
	at, tracker, report, stopFold := foldFollowers(t)
	ctx, id := t.Context(), report.Directory
	if err := tracker.Register(ctx, at.Bus, report); err != nil {
		t.Fatal(err)
	}
	if _, err := tracker.Disconnect(ctx, at.Bus, id, report.Client); err != nil {
		t.Fatal(err)
	}
	say := func(entry uint32) {
		report.Mark.Position = events.At(1, entry)
		if _, err := at.Bus.Publish(ctx, events.StreamPositions, &report); err != nil {
			t.Fatal(err)
		}
	}
	read := func() bool { return tracker.Of(id)[0].Mark == report.Mark }
	overruleLeaves := func(want events.ClientState) {
		t.Helper()
		overruling := tracker.Overrule(ctx, at.Bus, id)
		last, reading := at.Bus.Last(ctx, events.StreamPositions, events.PositionSubject(id, report.Client))
		fact, err := events.Unmarshal(last.Data)
		if f, ok := fact.(*events.PositionCommitted); !ok || f.State != want || overruling != nil {
			t.Fatalf("the stream says %+v, not %s: %v", fact, want, errors.Join(overruling, reading, err))
		}
	}
	say(7)
	sitetest.Eventually(t, "the report is read", read)
	overruleLeaves(events.ClientDisconnected)

	say(8)
	sitetest.Eventually(t, "the next report is read", read)
	stopFold()
	report.Registered = true
	say(9)
	overruleLeaves(events.ClientConnected)
}

func TestPeerCannotFillThePositions(t *testing.T) {
	t.Parallel()
	at, tracker, report, _ := foldFollowers(t)
	ctx := t.Context()
	report.Site = "west"
	var err error
	for i := 0; err == nil && i < 1000; i++ {
		report.Client = fmt.Sprint("west.", i)
		err = tracker.Register(ctx, at.Bus, report)
	}
	if fault.CodeOf(err) != fault.Denied {
		t.Fatalf("after %s: %v", report.Client, err)
	}
	report.Client = "west.0"
	if err := tracker.Register(ctx, at.Bus, report); err != nil {
		t.Fatal("under an earlier name:", err)
	}

	reports := followers.Reports{Bus: at.Bus, Site: at.Node.Site.UUID, Pool: "vms", Directory: report.Directory, Followers: tracker}
	stop, err := rpc.Serve(ctx, at.Bus.Conn(), at.Log, reports.Handlers()...)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	report.Incarnation = strings.Repeat("x", 10_000)
	if err := api.PositionReport.Do(ctx, api.ToHost(at.Bus.Conn(), report.Directory), api.PositionReportRequest{Position: report}); err != nil {
		t.Fatal(err)
	}
	m, err := at.Bus.Last(ctx, events.StreamPositions, events.PositionSubject(report.Directory, report.Client))
	if err != nil || len(m.Data) > 1000 {
		t.Errorf("the record has %d bytes: %v", len(m.Data), err)
	}
}
