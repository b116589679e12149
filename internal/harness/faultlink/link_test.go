package faultlink

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/tier"
)

// echo returns a link with a router to an echo server.
func echo(t *testing.T, speed Speed) *Link {
	t.Helper()
	return echoBy(t, func(target string) (*Link, error) { return Listen(target, speed) })
}

// echoWith returns a link with any configuration to an echo server.
func echoWith(t *testing.T, config Config, speed Speed) *Link {
	t.Helper()
	return echoBy(t, func(target string) (*Link, error) {
		config.Target, config.PacketBytes, config.WindowPackets = target, 16<<10, 1
		return ListenWith(config, speed)
	})
}

func echoBy(t *testing.T, listen func(target string) (*Link, error)) *Link {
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
	link, err := listen(server.Addr().String())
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
	speed := Speed{Rate: 2 * Mbit}
	link := echo(t, speed)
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
	if least := time.Duration(connections*each) * time.Second / time.Duration(speed.Rate); time.Since(began) < least {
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
	speed := Speed{RoundTrip: 100 * time.Millisecond}
	conn := dial(t, echo(t, speed))
	for range 2 {
		began := time.Now()
		if _, err := conn.Write([]byte("there")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, make([]byte, 5)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < speed.RoundTrip {
			t.Errorf("an answer came after %s, the round trip is %s", took, speed.RoundTrip)
		}
	}
}

// TestSenderIsHeldBack: a sender blocks when the link cannot carry its data.
func TestSenderIsHeldBack(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const most = 1 << 20 // of kernel, queue and line together
	conn := dial(t, echo(t, Speed{Rate: 256 * Kbit}))
	if err := conn.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	n, err := conn.Write(make([]byte, 8*most))
	t.Logf("%d bytes were taken within a second", n)
	if err == nil || n > most {
		t.Errorf("a line of 256 kbit/s took %d bytes in a second: %v", n, err)
	}
}

// TestEndTravels: a close arrives at the other end, after all data.
func TestEndTravels(t *testing.T) {
	t.Parallel()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = server.Close() }()
	link, err := Listen(server.Addr().String(), Speed{Rate: Mbit, RoundTrip: 20 * time.Millisecond})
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

// outcome sends a text unless it is empty, and reports whether an echo arrives, the connection is closed, or nothing
// happens within the timeout.
func outcome(conn net.Conn, text string, timeout time.Duration) string {
	_, _ = conn.Write([]byte(text)) // a failure shows in the read
	_ = conn.SetReadDeadline(time.Now().Add(timeout))
	switch _, err := conn.Read(make([]byte, 16)); {
	case err == nil:
		return "echo"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "silent"
	}
	return "closed"
}

func expect(t *testing.T, conn net.Conn, text, want, when string) {
	t.Helper()
	timeout := time.Minute
	if want == "silent" {
		timeout = 100 * time.Millisecond
	}
	if got := outcome(conn, text, timeout); got != want {
		t.Errorf("%s: %s, want %s", when, got, want)
	}
}

// TestFaults checks the table in the package comment.
func TestFaults(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name          string
		fail          func(*Link)
		during, after string
		textAfterHeal string
	}{
		{"cut", (*Link).Cut, "closed", "closed", "x"},
		{"stall", (*Link).Stall, "silent", "echo", ""}, // the earlier byte arrives
		{"black hole", (*Link).BlackHole, "silent", "silent", "x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			link := echoWith(t, Config{}, Speed{})
			old := dial(t, link)
			expect(t, old, "x", "echo", "before the fault")
			c.fail(link)
			expect(t, old, "x", c.during, "an old connection during the fault")
			during := dial(t, link)
			for _, ever := link.Connections(); ever < 2; _, ever = link.Connections() {
				runtime.Gosched() // until the link has accepted it
			}
			expect(t, during, "x", c.during, "a new connection during the fault")
			link.Heal()
			expect(t, old, c.textAfterHeal, c.after, "the old connection after the fault")
			expect(t, during, c.textAfterHeal, c.after, "the new connection after the fault")
			expect(t, dial(t, link), "x", "echo", "a connection that begins after the fault")
		})
	}
}

func TestRejectClosesTheConnection(t *testing.T) {
	t.Parallel()
	conn := dial(t, echoWith(t, Config{Reject: func(packet []byte) bool { return string(packet) == "!" }}, Speed{}))
	expect(t, conn, "x", "echo", "an accepted packet")
	expect(t, conn, "!", "closed", "a rejected packet")
}

// TestRateWithoutRouter: a slow connection does not delay another one, and FastToTarget limits only the way back.
func TestRateWithoutRouter(t *testing.T) {
	t.Parallel()
	link := echoWith(t, Config{FastToTarget: true}, Speed{Rate: 1})
	slow := dial(t, link)
	expect(t, slow, strings.Repeat("x", 1000), "silent", "1000 bytes at 1 byte per second")
	for _, back := link.Carried(); back == 0; _, back = link.Carried() {
		runtime.Gosched() // until the echo has entered the link
	}
	link.SetSpeed(Speed{})
	expect(t, dial(t, link), "x", "echo", "another connection")
}
