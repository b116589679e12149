package journal

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/transport"
)

// attachBare attaches a client that is no line, and so can say what none would.
func attachBare(t testing.TB, at *sitetest.Site, d *directory, id events.ClientID, protocol int) (*transport.Conn, api.AttachReply, error) {
	t.Helper()
	return attachWith(t, at, d, api.AttachRequest{Protocol: protocol, Client: id, Standing: api.ClientStanding{Line: 1}})
}

func attachWith(t testing.TB, at *sitetest.Site, d *directory, req api.AttachRequest) (*transport.Conn, api.AttachReply, error) {
	t.Helper()
	var reply api.AttachReply
	conn, err := transport.Dial(t.Context(), at.Bus.Conn(), func(inbox string) (_ transport.Offer, err error) {
		req.Inbox = inbox
		reply, err = rpc.Call[api.AttachReply](t.Context(), at.Bus.Conn(), api.HostSubject(d.dir.ID, api.ClientAttach), req)
		return reply.Offer, err
	})
	return conn, reply, err
}

// sendClosing sends a request that always succeeds, and returns the kind of the answer.
func sendClosing(conn *transport.Conn, number uint64) (kind byte, err error) {
	e := events.Notice{What: events.ImageHeld, Image: 1}.Entry()
	e.Request = events.Request{Client: 1, Number: number}
	conn.Send(true, func(b []byte) []byte { return clientproto.AppendRequest(b, e) })
	frame, err := conn.Next()
	if err != nil {
		return 0, err
	}
	return frame[0], nil
}

func TestClientThatBreaksTheRulesLeavesItsRecordAsItWas(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 8<<20)
	var conn *transport.Conn
	var last uint64
	sitetest.Eventually(t, "a request is answered", func() bool { // on a busy machine a pipe may end by itself
		var err error
		conn, _, err = attachBare(t, at, d, 1, clientproto.Protocol)
		wantNil(t, err)
		t.Cleanup(conn.Close)
		last += 2
		kind, _ := sendClosing(conn, last)
		return kind == clientproto.KindDone
	})
	if kind, err := sendClosing(conn, last-1); err == nil {
		t.Errorf("a lower number gets the answer %d", kind)
	}
	if _, _, err := attachBare(t, at, d, 1, clientproto.Protocol+1); fault.CodeOf(err) != fault.Usage {
		t.Errorf("another protocol: %v", err)
	}
	again, reply, err := attachBare(t, at, d, 1, clientproto.Protocol)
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
			join := func(id events.ClientID) *transport.Conn {
				conn, _, err := attachBare(b, at, d, id, clientproto.Protocol)
				wantNil(b, err)
				return conn
			}
			for id := range away {
				join(id + 1).Close()
			}
			for b.Loop() {
				conn := join(away + 1)
				conn.Send(true, (&clientproto.Call{ID: 1, Verb: clientproto.Leave}).Append)
				_, err := conn.Next()
				conn.Close()
				wantNil(b, err)
			}
		})
	}
}
