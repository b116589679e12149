package network

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var east, west = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

// connected runs a test with a connection from east to a process at west.
func connected(t *testing.T, test func(t *testing.T, n *Network, process *Sockets, client, server net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		n := new(Network)
		process := n.SocketsAt(west)
		l, err := process.Listen("tcp", ":80")
		wantError(t, err, nil)
		client, err := n.SocketsAt(east).Dial(t.Context(), "tcp", west.String()+":80")
		wantError(t, err, nil)
		server, err := l.Accept()
		wantError(t, err, nil)
		test(t, n, process, client, server)
	})
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestCutHoldsBytesBack(t *testing.T) {
	connected(t, func(t *testing.T, n *Network, process *Sockets, client, server net.Conn) {
		n.SetLink(east, west, Link{Cut: true})
		io.WriteString(server, "last ")
		io.WriteString(server, "words")
		process.Close()
		client.SetReadDeadline(time.Now().Add(time.Hour))
		_, err := client.Read(make([]byte, 1))
		wantError(t, err, os.ErrDeadlineExceeded)

		client.SetReadDeadline(time.Time{})
		time.AfterFunc(time.Hour, func() { n.SetLink(west, east, Link{}) })
		if got, err := io.ReadAll(client); string(got) != "last words" || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
		_, err = n.SocketsAt(east).Dial(t.Context(), "tcp", west.String()+":80")
		wantError(t, err, syscall.ECONNREFUSED)
	})
}

func TestWriterWaitsForASlowLink(t *testing.T) {
	connected(t, func(t *testing.T, n *Network, _ *Sockets, client, server net.Conn) {
		defer server.Close()
		n.SetLink(east, west, Link{Delay: time.Second})
		go io.Copy(io.Discard, server)
		began := time.Now()
		for range 3 {
			client.Write(make([]byte, windowBytes))
		}
		if took := time.Since(began).Round(time.Second); took != 2*time.Second {
			t.Errorf("three windows took %s", took)
		}
	})
}

func TestEachHostHasItsLoopback(t *testing.T) {
	connected(t, func(t *testing.T, n *Network, _ *Sockets, _, _ net.Conn) {
		_, err := n.SocketsAt(east).Dial(t.Context(), "tcp", "127.0.0.1:80")
		wantError(t, err, syscall.ECONNREFUSED)
		_, err = n.SocketsAt(west).Dial(t.Context(), "tcp", "127.0.0.1:80")
		wantError(t, err, nil)
	})
}

func TestHostWithoutPowerIsSilentUntilItResetsItsConnections(t *testing.T) {
	connected(t, func(t *testing.T, n *Network, process *Sockets, client, _ net.Conn) {
		n.PowerOff(west)
		process.Close()
		client.SetReadDeadline(time.Now().Add(time.Hour))
		_, err := client.Read(make([]byte, 1))
		wantError(t, err, os.ErrDeadlineExceeded)
		_, err = n.SocketsAt(east).Dial(t.Context(), "tcp", west.String()+":80")
		wantError(t, err, syscall.ETIMEDOUT)

		n.PowerOn(west)
		_, err = client.Read(make([]byte, 1))
		wantError(t, err, syscall.ECONNRESET)
	})
}

func TestResetBreaksBothEnds(t *testing.T) {
	connected(t, func(t *testing.T, n *Network, _ *Sockets, client, server net.Conn) {
		io.WriteString(client, "lost")
		n.Reset(east, west)
		_, err := server.Read(make([]byte, 1))
		wantError(t, err, syscall.ECONNRESET)
		_, err = io.WriteString(client, "more")
		wantError(t, err, syscall.ECONNRESET)
	})
}
