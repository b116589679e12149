package device

import (
	"errors"
	"io"
	"net"
	"sync"
	"testing"

	"tidemark/internal/nbd/wire"
)

// fakeGateway is the far end of one of a relay's connections.
type fakeGateway struct {
	t *testing.T
	net.Conn
}

func (g fakeGateway) expect(command wire.Command, data string) (cookie uint64) {
	g.t.Helper()
	b := make([]byte, wire.RequestSize+len(data))
	_, err := io.ReadFull(g, b)
	r, _ := wire.ParseRequest(b)
	if err != nil || r.Command != command || string(b[wire.RequestSize:]) != data {
		g.t.Fatalf("the gateway gets %q (%v), want command %d with %q", b, err, command, data)
	}
	return r.Cookie
}

func (g fakeGateway) answer(cookie uint64, errno wire.Errno, data string) {
	_, _ = g.Write(append(wire.AppendSimple(nil, errno, cookie), data...)) // the results show a failure
}

func TestRelayTellsOfItsFailureOnlyByEIO(t *testing.T) {
	for last, want := range map[wire.Errno]bool{0: false, wire.ENOSPC: false, wire.EIO: true} {
		told := false
		y := &relay{pending: map[uint64]*request{}, telling: func() { told = true }}
		flush := func() { y.submit(&request{Command: wire.CmdFlush, done: func(wire.Errno) {}}) }
		flush()
		near, far := net.Pipe()
		var running sync.WaitGroup
		running.Go(func() {
			y.run(near, func() (io.ReadWriteCloser, error) { return nil, errors.New("the mapping has ended") })
		})
		g := fakeGateway{t, far}
		g.answer(g.expect(wire.CmdFlush, ""), last, "")
		g.Close()
		if running.Wait(); told != want {
			t.Errorf("after the answer %v, told is %t", last, told)
		}
		if flush(); !told {
			t.Error("a later request tells nothing")
		}
	}
}

func TestRelayResendsOnlyWhatWasNotAnswered(t *testing.T) {
	y, next := &relay{pending: map[uint64]*request{}, telling: func() {}}, make(chan net.Conn, 1)
	resume := func() (io.ReadWriteCloser, error) {
		if conn := <-next; conn != nil {
			return conn, nil
		}
		return nil, errors.New("the mapping has ended")
	}
	connect := func() fakeGateway {
		near, far := net.Pipe()
		next <- near
		return fakeGateway{t, far}
	}
	submit := func(command wire.Command, data []byte) <-chan wire.Errno {
		done := make(chan wire.Errno, 1)
		y.submit(&request{wire.Request{Command: command, Length: uint32(len(data))}, data, func(errno wire.Errno) { done <- errno }})
		return done
	}
	read := make([]byte, 4)
	results := []<-chan wire.Errno{submit(wire.CmdWrite, []byte("full")), submit(wire.CmdWrite, []byte("late")), submit(wire.CmdRead, read), submit(wire.CmdFlush, nil)}
	g := connect()
	go y.run(<-next, resume)

	full, _, half, _ := g.expect(wire.CmdWrite, "full"), g.expect(wire.CmdWrite, "late"), g.expect(wire.CmdRead, ""), g.expect(wire.CmdFlush, "")
	g.answer(full, wire.ENOSPC, "")
	g.answer(half, 0, "ol")
	g.Close()

	g = connect()
	late, whole, _ := g.expect(wire.CmdWrite, "late"), g.expect(wire.CmdRead, ""), g.expect(wire.CmdFlush, "")
	g.answer(whole, 0, "data")
	g.answer(late, wire.ESHUTDOWN, "")

	g = connect()
	late, _ = g.expect(wire.CmdWrite, "late"), g.expect(wire.CmdFlush, "")
	g.answer(late, 0, "")
	g.Close()
	close(next)

	for i, want := range []wire.Errno{wire.ENOSPC, 0, 0, wire.EIO} {
		if got := <-results[i]; got != want {
			t.Errorf("request %d ends with %v, want %v", i, got, want)
		}
	}
	if got := <-submit(wire.CmdFlush, nil); got != wire.EIO || string(read) != "data" {
		t.Errorf("a later request ends with %v, and the read has %q", got, read)
	}
}
