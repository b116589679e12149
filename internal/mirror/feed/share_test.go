package feed

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestWindowIsSharedAndGivenBack(t *testing.T) {
	t.Parallel()
	w := NewWindow()
	if err := w.Take(t.Context(), windowInitial/2); err != nil {
		t.Fatal(err)
	}
	if !w.TryTake(windowInitial/2) || w.TryTake(1) {
		t.Error("not just what the window has")
	}
	if left := w.Left(); left != windowInitial/2 {
		t.Errorf("%d bytes are left for feeds beside a full window", left)
	}
	took := make(chan error, 1)
	go func() { took <- w.Take(context.Background(), 2*windowMax) }() // goes alone
	w.Give(windowInitial/2, windowInitial/2)
	select {
	case <-took:
		t.Error("more than the window has is let go beside others")
	default:
	}
	w.Give(windowInitial/2, windowInitial/2)
	if err := <-took; err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := w.Take(ctx, 1); err == nil {
		t.Error("who has ended is let go")
	}
}

// A caller that fetches piece after piece takes no capacity that another has waited for.
func TestWindowServesWaitersInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow()
		for range 100 {
			if err := w.Take(t.Context(), windowInitial); err != nil {
				t.Fatal(err)
			}
			took := make(chan error, 1)
			go func() { took <- w.Take(context.Background(), 1) }()
			synctest.Wait()
			w.Give(windowInitial, windowInitial)
			if w.TryTake(windowInitial) {
				t.Fatal("the next piece is let go first")
			}
			if err := <-took; err != nil {
				t.Fatal(err)
			}
			w.Give(1, 1)
		}
	})
}

func TestRequestsDoNotWaitForSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow()
		for range 8 {
			go func() { _ = w.Take(t.Context(), windowInitial) }()
		}
		synctest.Wait()
		if err := w.TakeRequest(t.Context(), 4<<10); err != nil {
			t.Error(err)
		}
	})
}

// Beside feeds that want all of the link, syncs get a quarter of the bytes, also if their parts are half empty.
func TestSyncsGetTheirShare(t *testing.T) {
	t.Parallel()
	const part, frame = windowInitial / 8, windowInitial / 8
	for _, filled := range []int64{part, part / 2} {
		w := NewWindow()
		var inFlight []bool // true: a part; false: a frame
		var synced, fed, frames int64
		for range 10_000 {
			for w.TryTake(part) {
				inFlight = append(inFlight, true)
			}
			for ; frames*frame < w.Left(); frames++ {
				inFlight = append(inFlight, false)
			}
			if inFlight[0] {
				w.Give(part, filled)
				synced += filled
			} else {
				w.recordFrame(frame, true, true)
				fed += frame
				frames--
			}
			inFlight = inFlight[1:]
		}
		if share := float64(synced) / float64(synced+fed); math.Abs(share-0.25) > 0.01 {
			t.Errorf("with %d bytes in a part, syncs get %.2f", filled, share)
		}
	}
}

func TestSyncsGoOnAfterABurst(t *testing.T) {
	t.Parallel()
	w := NewWindow()
	w.recordFrame(1, true, true)
	if !w.TryTake(windowInitial/8) || w.TryTake(windowInitial/8) {
		t.Error("beside a backlog, a sync does not get just one part")
	}
	if w.recordFrame(1, false, false); !w.TryTake(windowInitial / 2) {
		t.Error("the sync waits although no feed has more")
	}
}

func TestSourcesShareByTheirFeeds(t *testing.T) {
	t.Parallel()
	now := time.Now().Add(time.Hour) // however slow this machine is
	one, three := &sourceState{queued: 1, lastSeen: now}, &sourceState{queued: 3, lastSeen: now}
	light := &sourceState{lastSeen: now, received: 1}
	gone := &sourceState{queued: 9, lastSeen: time.Now().Add(-paceInterval)}
	c := &Client{sources: map[string]*sourceState{"one": one, "three": three, "light": light, "gone": gone}}
	for src, want := range map[*sourceState]int64{one: 250_000, three: 750_000, light: 200_000} {
		if got := c.shareOf(src, 1_000_000); got != want {
			t.Errorf("a source with %d queued feeds gets %d, want %d", src.queued, got, want)
		}
	}
}
