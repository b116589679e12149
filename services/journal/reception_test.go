package journal

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/clientwire"
	"tidemark/internal/fault"
	"tidemark/internal/pipe"
	"tidemark/internal/sitetest"
)

// attachBare attaches a client that is no line, and so can say what none would.
func attachBare(t testing.TB, at *sitetest.Site, d *directory, id events.ClientID, protocol int) (*pipe.Conn, api.AttachReply, error) {
	t.Helper()
	return attachWith(t, at, d, api.AttachRequest{Protocol: protocol, Client: id, Standing: api.ClientStanding{Line: 1}})
}

func attachWith(t testing.TB, at *sitetest.Site, d *directory, req api.AttachRequest) (*pipe.Conn, api.AttachReply, error) {
	t.Helper()
	var reply api.AttachReply
	conn, err := pipe.Dial(t.Context(), at.Bus.Conn(), func(inbox string) (_ pipe.Offer, err error) {
		req.Inbox = inbox
		reply, err = api.Call[api.AttachReply](t.Context(), at.Bus.Conn(), api.HolderSubject(d.dir.ID, api.ClientAttach), req)
		return reply.Offer, err
	})
	return conn, reply, err
}

// sendClosing sends a request that always succeeds, and returns the kind of the answer.
func sendClosing(conn *pipe.Conn, number uint64) (kind byte, err error) {
	e := events.Notice{What: events.ImageHeld, Image: 1}.Entry()
	e.Request = events.Request{Client: 1, Number: number}
	conn.Send(true, func(b []byte) []byte { return clientwire.AppendRequest(b, e) })
	frame, err := conn.Next()
	if err != nil {
		return 0, err
	}
	return frame[0], nil
}

func TestClientThatBreaksTheRulesLeavesItsRecordAsItWas(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 8<<20)
	var conn *pipe.Conn
	var last uint64
	sitetest.Eventually(t, "a request is answered", func() bool { // on a busy machine a pipe may end by itself
		var err error
		conn, _, err = attachBare(t, at, d, 1, clientwire.Protocol)
		wantNil(t, err)
		t.Cleanup(conn.Close)
		last += 2
		kind, _ := sendClosing(conn, last)
		return kind == clientwire.KindDone
	})
	if kind, err := sendClosing(conn, last-1); err == nil {
		t.Errorf("a lower number gets the answer %d", kind)
	}
	if _, _, err := attachBare(t, at, d, 1, clientwire.Protocol+1); fault.CodeOf(err) != fault.Usage {
		t.Errorf("another protocol: %v", err)
	}
	again, reply, err := attachBare(t, at, d, 1, clientwire.Protocol)
	wantNil(t, err)
	if again.Close(); reply.Last != last {
		t.Errorf("its last request is %d", reply.Last)
	}
}

// BenchmarkJoin shows what clients that are away cost one that comes and leaves.
func BenchmarkJoin(b *testing.B) {
	for _, away := range []events.ClientID{0, 1000} {
		b.Run(fmt.Sprintf("away=%d", away), func(b *testing.B) {
			at, _, d, _ := owning(b, 8<<20)
			join := func(id events.ClientID) *pipe.Conn {
				conn, _, err := attachBare(b, at, d, id, clientwire.Protocol)
				wantNil(b, err)
				return conn
			}
			for id := range away {
				join(id + 1).Close()
			}
			for b.Loop() {
				conn := join(away + 1)
				conn.Send(true, (&clientwire.Call{ID: 1, Verb: clientwire.Leave}).Append)
				_, err := conn.Next()
				conn.Close()
				wantNil(b, err)
			}
		})
	}
}
