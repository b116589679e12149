package sockpeer

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"

	"tidemark/internal/harness/otheruser"
)

// connect returns both ends of a connection to a new listener.
func connect(t *testing.T, d *net.Dialer, listen, host string) (client, server *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", listen)
	if err != nil {
		t.Skipf("SKIPPED: this machine lacks the address: %v", err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	dialed, err := d.Dial("tcp", net.JoinHostPort(host, port))
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = dialed.Close(), accepted.Close() })
	return dialed.(*net.TCPConn), accepted.(*net.TCPConn)
}

func TestUserOfAConnection(t *testing.T) {
	for _, c := range []struct{ name, listen, host string }{
		{"IPv4", "127.0.0.1:0", "127.0.0.1"}, {"IPv6", "[::1]:0", "::1"}, {"IPv4 at an IPv6 socket", ":0", "127.0.0.1"},
	} {
		expect := func(t *testing.T, d *net.Dialer, want int) {
			client, server := connect(t, d, c.listen, c.host)
			if s, err := OfTCP(server); err != nil || int(s.User) != want {
				t.Errorf("user %d, want %d: %v", s.User, want, err)
			}
			from, to := addressOf(client.LocalAddr()), addressOf(client.RemoteAddr())
			listed, err := search(from, to)
			if err != nil || int(listed.User) != want || !listed.open() {
				t.Errorf("the list of sockets has %+v: %v", listed, err)
			}
			queried, err := query(from, to)
			listed.Cgroup = queried.Cgroup // the list lacks it
			if kernelAnswers(to, from) && queried != listed {
				t.Errorf("the kernel answers %+v, and lists %+v: %v", queried, listed, err)
			}
		}
		t.Run(c.name, func(t *testing.T) { expect(t, new(net.Dialer), os.Geteuid()) })
		t.Run(c.name+" from another user", func(t *testing.T) { expect(t, otheruser.Dialer(t), otheruser.ID) })
	}
}

// A client can send all its requests and close before it is checked. The kernel then shows root as its user.
func TestClosedClientHasNoUser(t *testing.T) {
	for name, end := range map[string]func(*net.TCPConn) error{
		"close": (*net.TCPConn).Close,
		"reset": func(c *net.TCPConn) error { return errors.Join(c.SetLinger(0), c.Close()) },
	} {
		client, server := connect(t, new(net.Dialer), "127.0.0.1:0", "127.0.0.1")
		if err := end(client); err != nil {
			t.Fatal(err)
		}
		_, _ = io.ReadAll(server) // until the end has arrived
		if s, err := OfTCP(server); !errors.Is(err, ErrClosed) {
			t.Errorf("after a %s: %+v, %v", name, s, err)
		}
	}
}

func TestClientThatOnlyReadsHasAUser(t *testing.T) {
	client, server := connect(t, new(net.Dialer), "127.0.0.1:0", "127.0.0.1")
	if err := client.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	_, _ = io.ReadAll(server)
	if s, err := OfTCP(server); err != nil || int(s.User) != os.Geteuid() {
		t.Errorf("%+v, %v", s, err)
	}
}

// A client elsewhere chooses its port, and so can have the address of one of root's listeners.
func TestListenerIsNoClient(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, find := range []func(local, remote netip.AddrPort) (Socket, error){query, search} {
		if s, err := find(addressOf(l.Addr()), netip.MustParseAddrPort("127.0.0.1:1")); err == nil {
			t.Errorf("found %+v", s)
		}
	}
}

func BenchmarkOfTCP(b *testing.B) {
	l, _ := net.Listen("tcp", "127.0.0.1:0")
	defer l.Close()
	client, _ := net.Dial("tcp", l.Addr().String())
	defer client.Close()
	server, _ := l.Accept()
	defer server.Close()
	for b.Loop() {
		if _, err := OfTCP(server); err != nil {
			b.Fatal(err)
		}
	}
}
