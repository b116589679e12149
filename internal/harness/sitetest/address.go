package sitetest

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
)

// Address leads to a site's NATS server, until a test gives it to another site.
type Address struct {
	URL string

	mu    sync.Mutex
	to    string
	conns []net.Conn
}

// NewAddress returns an address of a site. It is closed when the test ends.
func NewAddress(t testing.TB, to *Site) *Address {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := &Address{URL: "nats://" + l.Addr().String()}
	a.GiveTo(to)
	t.Cleanup(func() {
		_ = l.Close() // it has only accepted
		a.GiveTo(to)
	})
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			a.forward(conn)
		}
	}()
	return a
}

func (a *Address) forward(client net.Conn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	server, err := new(net.Dialer).Dial("tcp", a.to)
	if err != nil {
		_ = client.Close() // as if nothing listened
		return
	}
	a.conns = append(a.conns, client, server)
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // either end may hang up
		_ = to.Close()
	}
	go pass(client, server)
	go pass(server, client)
}

// GiveTo ends all connections, and leads new ones to a site.
func (a *Address) GiveTo(s *Site) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.to = strings.TrimPrefix(s.Server.URL(), "nats://")
	for _, conn := range a.conns {
		_ = conn.Close() // it may have ended
	}
	a.conns = nil
}

// DemandStaysOut gives the address to a new site, and calls attempt until that site has been asked a few times which one
// it is. It must have received nothing else by then.
func (a *Address) DemandStaysOut(t testing.TB, attempt func()) {
	t.Helper()
	const questionsWanted = 3
	other := Start(t, "other")
	other.Bus.ServeIdentity(t.Context(), api.Identity{UUID: other.Node.Site.UUID, Name: other.Node.Site.Name})
	received := make(chan *nats.Msg, 1<<10)
	if _, err := other.Bus.Conn().ChanSubscribe(">", received); err != nil {
		t.Fatal(err)
	}
	if err := other.Bus.Conn().Flush(); err != nil {
		t.Fatal(err)
	}
	a.GiveTo(other)
	questions := 0
	Eventually(t, "the other site is asked which one it is", func() bool {
		attempt()
		for len(received) > 0 {
			switch m := <-received; {
			case m.Subject == api.SiteIdentity.Subject():
				questions++
			case !strings.HasPrefix(m.Subject, nats.InboxPrefix) && !strings.HasPrefix(m.Subject, "$JS.EVENT."):
				t.Fatalf("the other site has received a message at %s", m.Subject)
			}
		}
		return questions >= questionsWanted
	})
}
