package faultlink

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// echo returns a link to a server that sends back what it gets.
func echo(t *testing.T, line Line) *Link {
	t.Helper()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := server.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer func() { _ = conn.Close() }()
				_, _ = io.Copy(conn, conn) // ends with the connection
			})
		}
	})
	link, err := Listen(server.Addr().String(), line)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		link.Close()
		_ = server.Close()
		serving.Wait()
	})
	return link
}

func dial(t *testing.T, link *Link) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", link.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestConnectionsShareTheRate: however many there are, the line carries no more.
func TestConnectionsShareTheRate(t *testing.T) {
	t.Parallel()
	const connections, each = 4, 32 << 10
	line := Line{Rate: 2 * Mbit}
	link := echo(t, line)
	began := time.Now()
	var all sync.WaitGroup
	for range connections {
		conn := dial(t, link)
		all.Go(func() {
			if _, err := conn.Write(make([]byte, each)); err != nil {
				t.Error(err)
			}
		})
		all.Go(func() {
			if _, err := io.ReadFull(conn, make([]byte, each)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if least := time.Duration(connections*each) * time.Second / time.Duration(line.Rate); time.Since(began) < least {
		t.Errorf("%d bytes came in %s, the line needs %s", connections*each, time.Since(began), least)
	}
	if there, back := link.Carried(); there != connections*each || back != connections*each {
		t.Errorf("it carried %d bytes there and %d back, want %d", there, back, connections*each)
	}
	if _, ever := link.Connections(); ever != connections {
		t.Errorf("%d connections, want %d", ever, connections)
	}
}

// TestRoundTrip: an answer takes one, the first one too.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	line := Line{RoundTrip: 100 * time.Millisecond}
	conn := dial(t, echo(t, line))
	for range 2 {
		began := time.Now()
		if _, err := conn.Write([]byte("there")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, make([]byte, 5)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < line.RoundTrip {
			t.Errorf("an answer came after %s, the round trip is %s", took, line.RoundTrip)
		}
	}
}

// TestSenderIsHeldBack: what a line cannot carry stays with the sender, who notices.
func TestSenderIsHeldBack(t *testing.T) {
	t.Parallel()
	const most = 1 << 20 // of kernel, queue and line together
	conn := dial(t, echo(t, Line{Rate: 256 * Kbit}))
	if err := conn.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	n, err := conn.Write(make([]byte, 8*most))
	t.Logf("%d bytes were taken within a second", n)
	if err == nil || n > most {
		t.Errorf("a line of 256 kbit/s took %d bytes in a second: %v", n, err)
	}
}

// TestEndTravels: who hangs up is noticed at the other end, behind all that was sent.
func TestEndTravels(t *testing.T) {
	t.Parallel()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = server.Close() }()
	link, err := Listen(server.Addr().String(), Line{Rate: Mbit, RoundTrip: 20 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()
	near := dial(t, link)
	if _, err := near.Write(make([]byte, 20000)); err != nil {
		t.Fatal(err)
	}
	_ = near.Close()
	far, err := server.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = far.Close() }()
	if got, err := io.ReadAll(far); len(got) != 20000 || err != nil {
		t.Errorf("%d bytes came before the end, want 20000: %v", len(got), err)
	}
}
