package followers_test

import (
	"context"
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/followers"
)

// foldClients starts a site with a fold of its clients, and returns what a client reports there.
func foldClients(t *testing.T) (at *sitetest.Site, clients *followers.Tracker, report events.PositionCommitted, stopFold func()) {
	t.Helper()
	at = sitetest.Start(t, "east")
	clients = followers.NewTracker(at.Node)
	stopFold = sitetest.Run(t, func(ctx context.Context) error {
		if err := clients.Follow(ctx, at.Bus); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	})
	report = events.PositionCommitted{
		Directory: "00112233aabbccdd", Client: "west.node", Site: at.Node.Site.UUID, Role: events.Slave, State: events.ClientConnected,
	}
	if err := clients.AwaitLoaded(t.Context()); err != nil {
		t.Fatal(err)
	}
	return at, clients, report, stopFold
}

// POSITIONS retains one message for each client, so a report can replace a disconnect before any reader has seen it.
func TestDisconnectOutlastsConcurrentReport(t *testing.T) {
	t.Parallel()
	at, clients, report, _ := foldClients(t)
	ctx := t.Context()
	for round := range 200 {
		if err := clients.Register(ctx, at.Bus, report); err != nil {
			t.Fatal(err)
		}
		reported := make(chan error)
		go func() {
			_, err := at.Bus.Publish(ctx, events.StreamPositions, &report)
			reported <- err
		}()
		done, err := clients.Disconnect(ctx, at.Bus, report.Directory, report.Client)
		if err = errors.Join(err, <-reported); err != nil || len(done) != 1 {
			t.Fatalf("round %d: disconnected %v: %v", round, done, err)
		}
		if len(clients.Disconnected(report.Directory)) != 1 {
			t.Fatalf("round %d: the disconnect is lost", round)
		}
	}
}

// A disconnect that is repeated over a newer registration would let the journal be trimmed under the client.
func TestOverruleYieldsToRegistration(t *testing.T) {
	t.Parallel()
	at, clients, report, stopFold := foldClients(t)
	ctx, id := t.Context(), report.Directory
	if err := clients.Register(ctx, at.Bus, report); err != nil {
		t.Fatal(err)
	}
	if _, err := clients.Disconnect(ctx, at.Bus, id, report.Client); err != nil {
		t.Fatal(err)
	}
	say := func(entry uint32) {
		report.Mark.Position = events.At(1, entry)
		if _, err := at.Bus.Publish(ctx, events.StreamPositions, &report); err != nil {
			t.Fatal(err)
		}
	}
	read := func() bool { return clients.Of(id)[0].Mark == report.Mark }
	overruleLeaves := func(want events.ClientState) {
		t.Helper()
		overruling := clients.Overrule(ctx, at.Bus, id)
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
