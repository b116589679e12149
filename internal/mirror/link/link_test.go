package link

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/peers"
)

// TestLinkWithoutWaiters: a link that is established only after all its callers have given up is not kept.
func TestLinkWithoutWaiters(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := sitetest.Start(t, "east")
	line, err := faultlink.Listen(strings.TrimPrefix(site.Server.URL(), "nats://"), faultlink.Speed{RoundTrip: 200 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	links := New("west", peers.Dialer{}, site.Log)
	t.Cleanup(links.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := links.Join(ctx, events.PeerAdded{Peer: "e", Site: "east", URL: line.URL()}); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("it was joined: %v", err)
	}
	sitetest.Eventually(t, "it was dialled", func() bool { _, ever := line.Connections(); return ever > 0 })
	sitetest.Eventually(t, "no connection is left", func() bool { now, _ := line.Connections(); return now == 0 })
}

// TestUnansweredQuestions: hundreds of unanswered requests, as when the node that hosts the directories hangs, delay
// another request for seconds at most.
func TestUnansweredQuestions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := Over(nil, nil)
		for range 500 {
			go func() {
				_, done, err := k.AcquireSlot(t.Context())
				if err == nil {
					<-t.Context().Done()
					done()
				}
			}()
		}
		synctest.Wait()
		asked := time.Now()
		_, done, err := k.AcquireSlot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		done()
		if waited := time.Since(asked); waited > 20*time.Second {
			t.Errorf("it waited for %s", waited)
		}
	})
}

// A write to a site that has fallen silent blocks once the socket's buffer is full, and holds the lock of its NATS
// connection. The link must end all the same, because a forced promotion waits for the link's users.
func TestSilentLinkEndsDuringAWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		w := &Wire{socket: ours, traffic: newTraffic()}
		blockedWrite := func(context.Context) error {
			_, err := ours.Write([]byte("PING\r\n"))
			return err
		}
		if _, err := w.measureTrip(t.Context(), 0, blockedWrite); !errors.Is(err, feed.ErrLost) {
			t.Fatalf("want a lost link, got %v", err)
		}
	})
}
