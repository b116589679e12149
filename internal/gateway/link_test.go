package gateway

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/transport"
)

func TestRequestsWaitOnlyForStarvedCallsThatWillBeAnswered(t *testing.T) {
	t.Parallel()
	const number = 7
	read := clientproto.Call{Verb: clientproto.Read}
	for name, c := range map[string]struct {
		call  call
		waits bool
	}{
		"a read":                        {call{Call: read, hold: &hold{}}, true},
		"a read of what they write":     {call{Call: read, hold: &hold{}, after: number}, false},
		"a read of an image in error":   {call{Call: read, hold: &hold{err: errors.New("evicted")}}, false},
		"a flush":                       {call{Verb: clientproto.Flush, hold: &hold{}}, true},
		"a lookup":                      {call{Verb: clientproto.Lookup}, true},
		"a claim, which is for a write": {call{Verb: clientproto.AwaitRight, hold: &hold{}}, false},
	} {
		waiting := calls{all: []*call{&c.call}}
		if waiting.prioritize(); waiting.mustGoFirst(number) != c.waits {
			t.Errorf("%s: want %t", name, c.waits)
		}
	}
}

// A flush may wait for another site, and only a write or a discard may end that.
func TestRequestsWaitForStarvedFlushesOnlyBriefly(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		flushes  int
		pipeEnds bool
	}{
		"on the next pipe":         {1, true},
		"on a pipe that lives on":  {1, false},
		"more than a pipe carries": {clientproto.CallsMax + 1, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &link{stage: serving, conn: new(transport.Conn), users: 1}
				for range c.flushes {
					l.calls.all = append(l.calls.all, &call{Verb: clientproto.Flush, hold: &hold{}, done: func(error) {}})
				}
				l.sendCalls()
				time.Sleep(time.Hour)
				if l.calls.prioritize(); c.pipeEnds {
					l.disconnected(errors.New("no room"))
					time.Sleep(time.Hour)
					l.stage, l.conn = serving, new(transport.Conn)
				}
				if !l.calls.mustGoFirst(1) {
					t.Error("the time counts before they had their turn")
				}
				l.sendCalls()
				if time.Sleep(noSpaceDelay); l.calls.mustGoFirst(1) {
					t.Error("requests still wait")
				}
			})
		})
	}
}

// The next pipe may take longer than the rest of the cache, and the read would never have its turn.
func TestCachedWriteWithoutRoomLetsReadsGoFirst(t *testing.T) {
	t.Parallel()
	cached := &request{cached: true, inFlight: true}
	cached.entry.Request.Number = 7
	l := &link{
		clientEnv: &clientEnv{timeout: time.Minute, logger: slog.New(slog.DiscardHandler)},
		requests:  []*request{cached}, sent: 1,
		calls:  calls{all: []*call{{Verb: clientproto.Read, hold: &hold{}}}},
		outage: outage{since: time.Now().Add(-time.Hour)},
	}
	if l.handleFailed(clientproto.Failed{Number: 7, Err: fault.New(fault.NoSpace, "full")}, nil) == nil || cached.retired {
		t.Error("the write is given up")
	}
	if err := l.refusal(nil, time.Now()); err != nil || !l.calls.mustGoFirst(7) {
		t.Errorf("the read does not go first: %v", err)
	}
}

// A guest that was idle until the timeout has no waiting request.
func TestFirstRequestThatFailsAtOnceIsLogged(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	l := &link{
		clientEnv: &clientEnv{timeout: time.Minute, logger: slog.New(slog.NewTextHandler(&log, nil))},
		outage:    outage{since: time.Now().Add(-time.Hour), why: errors.New("no connection")},
	}
	failed := 0
	for range 3 {
		l.start(&waiter{}, nil, func(error) { failed++ }, func() { t.Error("a request was taken") })
	}
	if failed != 3 || strings.Count(log.String(), "within 1m0s: no connection") != 1 {
		t.Errorf("%d requests failed, and the log says %q", failed, log.String())
	}
}

func TestFlushWaitsForTheCachedWritesOfOtherImages(t *testing.T) {
	t.Parallel()
	log, err := createLog(vfs.OS(), t.TempDir(), linkState{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.close() }() // ends the test
	written := &hold{mode: events.Caching}
	l := &link{
		clientEnv: &clientEnv{timeout: time.Minute}, log: log, next: 7,
		cache: cache{leases: []events.ImageID{written.Image}, timer: time.NewTimer(time.Hour)},
	}
	answered := false
	(&Image{link: l, hold: written}).Write(t.Context(), []byte("a"), 0, false, func(err error) { answered = err == nil })
	(&Image{link: l, hold: &hold{}}).Flush(t.Context(), func(error) {})
	if after := l.calls.all[0].after; !answered || after != 7 {
		t.Errorf("the write was answered: %t; the flush waits for request %d, want 7", answered, after)
	}
}
