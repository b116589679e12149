package replayer

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/replayer/internal/follow"
)

// A copy's journal has stored a message without acknowledging it, and the source continues without that message. The
// copy retains it, and reports that the histories have diverged.
func TestMessageThatIsStoredWithoutAnAnswerCounts(t *testing.T) {
	t.Parallel()
	for name, store := range map[string]func(*origin, *sitetest.Site, *follow.Copy){
		"as the link is lost": storeUnanswered,
		"long after its append has ended": func(o *origin, _ *sitetest.Site, own *follow.Copy) {
			m, _ := own.Inbox.Oldest()
			if _, err := own.Journal.Append(o.t.Context(), events.EntriesSubject("west", westID), m.Data, own.Applier.LastSequence()); err != nil {
				o.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, s, at, _ := levelWest(t, 4<<20, 20)
			f, before := s.followers.Get(westID), o.save()
			o.random(1)
			sitetest.Eventually(t, "west has received it", s.received(o.mark()))
			store(o, at, f.Status.Copy())
			f.Selector.Last().Link.Bulk.Close()
			o.restore(before)
			o.settle()
			sitetest.Eventually(t, "west says that it has what its source has not", func() bool {
				status := f.Status.Describe()
				return status.State == string(follow.SplitBrain) && status.Applied.Entries > before.end.Entries
			})
		})
	}
}

// A promotion does not store such a message twice, and stores the messages received after it.
func TestPromotionGoesOnAfterAMessageWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	o, s, at, _ := levelWest(t, 4<<20, 20)
	f := s.followers.Get(westID)
	own := f.Status.Copy()
	had := own.Applier.LastSequence()
	o.random(1)
	unanswered := o.mark()
	storeUnanswered(o, at, own)
	o.random(1)
	sitetest.Eventually(t, "west has received more", s.received(o.mark()))
	o.stopServing()
	f.Selector.Last().Link.Bulk.Close()
	sitetest.Eventually(t, "west applies what its journal has", s.level(unanswered))

	_, quiesced, err := s.Release(t.Context(), &events.ReleaseRequested{
		Directory: westID, Role: events.Slave, Pool: "vms", Path: "/prod", KeepAll: true,
	})
	if err != nil || !quiesced {
		t.Fatalf("release: quiesced %v, %v", quiesced, err)
	}
	if end, last := own.Applier.Marks().Logged, own.Applier.LastSequence(); !end.Same(o.mark()) || last != had+2 {
		t.Errorf("west's journal ends at %v with message %d, want %v with %d", end.Position, last, o.mark().Position, had+2)
	}
}

// storeUnanswered has the origin report its newest message safe, and the copy's journal store it without an answer.
func storeUnanswered(o *origin, at *sitetest.Site, own *follow.Copy) {
	o.t.Helper()
	ctx, had := o.t.Context(), own.Applier.LastSequence()
	js, err := jetstream.New(at.Bus.Conn())
	if err != nil {
		o.t.Fatal(err)
	}
	stream, err := js.Stream(ctx, own.Journal.Name())
	if err != nil {
		o.t.Fatal(err)
	}
	cfg := stream.CachedInfo().Config
	mute := func(on bool) {
		cfg.NoAck = on
		if _, err := js.UpdateStream(ctx, cfg); err != nil {
			o.t.Fatal(err)
		}
	}
	mute(true)
	defer mute(false)
	o.head()
	sitetest.Eventually(o.t, "west's journal has stored it", func() bool {
		state, err := at.Bus.State(ctx, cfg.Name)
		return err == nil && state.Last > had
	})
}
