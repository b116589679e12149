package follow

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
)

// A backlog of an earlier tag than the source's is kept although its claim has not come: it
// may be larger than the inbox. A tag that the source claims later settles nothing of what
// was read before.
func TestInboxOfABacklogBeforeALaterTag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		earlier := func(entry uint32) host.Message {
			return host.Message{
				Decoded: &events.Batch{Tag: 5, First: entry, End: events.Mark{Position: events.At(5, entry)}},
				Data:    make([]byte, inboxBytesMax),
			}
		}
		var b Inbox // each message fills it
		b.reset(events.Mark{Position: events.At(5, 7)})
		b.begin(events.At(9, 3))
		for entry := uint32(8); entry < 12; entry++ {
			if err := b.put(t.Context(), earlier(entry), 0); err != nil {
				t.Fatal(err)
			}
			if _, err := b.awaitSafe(t.Context()); err != nil {
				t.Fatal(err)
			}
			b.drop()
		}
		if b.claimPending(9) {
			t.Error("a claim that was safe before anything was read is missed")
		}
		if !b.claimPending(13) {
			t.Error("a claim that came while it was read is not waited for")
		}
	})
}

// The source has claimed a later tag while it was read, and the inbox is full of what was not safe in
// the earlier one: that claim never comes, and nothing else helps.
func TestInboxWithoutRoomForTheClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		message := func(entry uint32, safe events.Position) host.Message {
			return host.Message{
				Decoded: &events.Batch{Tag: 5, First: entry, End: events.Mark{Position: events.At(5, entry)}, Safe: safe},
				Data:    make([]byte, inboxBytesMax),
			}
		}
		for _, c := range []struct {
			safe events.Position // by the message that fills the inbox
			want error
		}{
			{events.At(5, 7), ErrReconnect},
			{events.At(5, 8), context.DeadlineExceeded}, // it can be kept, and is waited for
		} {
			var b Inbox
			b.reset(events.Mark{Position: events.At(5, 7)})
			if err := b.put(ctx, message(8, c.safe), 0); err != nil {
				t.Fatal(err)
			}
			go func() {
				time.Sleep(time.Second)
				b.markSafe(events.At(9, 3))
			}()
			if err := b.put(ctx, message(9, 0), 0); !errors.Is(err, c.want) {
				t.Errorf("%v is safe: %v, want %v", c.safe, err, c.want)
			}
		}
	})
}

// Status shows it as the reason why the copy has stopped.
func TestNoRoomForTheClaimIsSaidInWords(t *testing.T) {
	const want = "the inbox has no space for the claim that makes its messages safe: the source has to be selected again"
	if got := errClaimBlocked.Error(); got != want {
		t.Errorf("it says %q", got)
	}
}
