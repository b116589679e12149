package feed

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/mirror/bandwidth"
)

// From a busy source a frame does not prove that no head has changed, so a stated loss must reach further back.
func TestHeadDelay(t *testing.T) {
	src := &sourceState{}
	f := &Feed{client: &Client{}, source: src}
	for i, c := range []struct {
		waited, roomLeft bool
		seconds          float64
	}{{false, true, 0}, {true, true, 0}, {true, true, 1}, {false, true, 2}, {false, false, 3}, {false, true, 0}} {
		src.lastSeen = time.Unix(int64(i), 0)
		src.dateHeads(c.waited, c.roomLeft)
		if got := f.headDelay().Seconds(); got != c.seconds {
			t.Errorf("frame %d: %v s, want %v", i, got, c.seconds)
		}
	}
}

// A source builds a frame after its wait, so a head in the first frame that has waited may be as old as the frame before.
func TestHeadOfTheFirstFrameThatWaited(t *testing.T) {
	t.Parallel()
	c := client(t, newSource(t).site.Server.URL(), NewWindow())
	f := &Feed{client: c, id: 1, ready: make(chan struct{}, 1)}
	c.mu.Lock()
	f.source = c.ensureSource("tidemark.pace.test")
	c.feeds[f.id] = f
	c.mu.Unlock()
	head, err := events.Marshal(&events.HeadAdvanced{})
	if err != nil {
		t.Fatal(err)
	}
	items := events.FeedItem{Feed: f.id, Kind: events.FeedHead, Data: head}.Append(nil)

	first := events.FeedFrame{Shared: true, Items: items}.Encode()
	c.receive(&nats.Msg{Reply: f.source.pace, Data: first})
	before := f.LastSeen()
	c.receive(&nats.Msg{Reply: f.source.pace, Data: events.FeedFrame{At: uint64(len(first)), Shared: true, Waited: true, Items: items}.Encode()})
	if got, err := f.NextHead(within(t)); err != nil || !got.HeldSince.Equal(before) {
		t.Errorf("the head is held since %v, want %v (%v)", got.HeldSince, before, err)
	}
}

func TestQuietSourceGetsOneFrame(t *testing.T) {
	src := &sourceState{received: 1000, lastSeen: time.Now().Add(time.Hour), pending: 300}
	if taken, urgent := src.taken(100); taken != 700 || urgent {
		t.Errorf("a source that sends: %d, %v", taken, urgent)
	}
	src.lastSeen = time.Now().Add(-heartbeatInterval)
	if taken, urgent := src.taken(100); taken != 901 || !urgent {
		t.Errorf("a quiet source: %d, %v", taken, urgent)
	}
}

func TestCapHoldsBack(t *testing.T) {
	now := time.Now().Add(time.Hour) // however slow this machine is
	src := &sourceState{queued: 4, lastSeen: now, waitedAt: now}
	f := &Feed{client: &Client{lane: bandwidth.NewLane(4000), sources: map[string]*sourceState{"": src}}, source: src}
	if f.CapHoldsBack(1000) || !f.CapHoldsBack(1001) {
		t.Error("the bound is not a second of an equal share")
	}
}

// On a link without a cap, the backlogs of others explain a silent feed only if feeds wait for readers, and the link is full.
func TestSilenceThatOthersExplain(t *testing.T) {
	now := time.Now().Add(time.Hour) // however slow this machine is
	for src, want := range map[*sourceState]bool{
		{queued: 9, crowded: true, waitedAt: now}: true,
		{queued: 9, waitedAt: now}:                false,
		{queued: 9, crowded: true}:                false,
	} {
		if f := (&Feed{client: new(Client), source: src}); f.MayWaitForOthers() != want {
			t.Errorf("%+v: want %t", src, want)
		}
	}
}
