package localsite

import (
	"context"
	"crypto/rand"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestShortcutIsOnlyForTheSameUser(t *testing.T) {
	public, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = public.Close() }()
	address := strings.Replace(public.Addr().String(), "127.0.0.1", strings.Repeat(rand.Text()+".", 5)+"invalid", 1)
	d := NewDialer("")
	d.lookupHost = func(context.Context, string) ([]string, error) { return []string{"127.0.0.1"}, nil }
	expect := func(when string, want net.Listener) {
		conn, err := d.Dial("tcp", address)
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		if want != public {
			short, ok := conn.(shortcutConn)
			if !ok || conn.RemoteAddr().String() != address {
				t.Fatalf("%s: the connection reports %s, not the public address", when, conn.RemoteAddr())
			}
			conn = short.Conn
		}
		if got := conn.RemoteAddr().String(); got != want.Addr().String() {
			t.Errorf("%s: reached %s, want %s", when, got, want.Addr())
		}
		_ = conn.Close()
	}
	expect("without a shortcut", public)
	var local net.Listener
	stop, err := OpenShortcut(t.Context(), strings.ToLower(address), func(l net.Listener) func() {
		local = l
		return func() { _ = l.Close() }
	})
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	expect("with a shortcut", local)
	d.users[0]++
	expect("with another user's shortcut", public)
}

func TestSlowLookupServesALaterCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan []string)
		d := Dialer{lookupHost: func(context.Context, string) ([]string, error) { return <-answers, nil }}
		for _, address := range []string{"192.0.2.1", "192.0.2.2"} {
			began := time.Now()
			for range 3 {
				if _, err := d.resolve(t.Context(), "east"); err == nil || time.Since(began) != dialTimeout {
					t.Fatalf("after %s without an answer: %v", time.Since(began), err)
				}
			}
			answers <- []string{address}
			synctest.Wait()
			if got, err := d.resolve(t.Context(), "east"); err != nil || got[0] != address {
				t.Errorf("got %q, %v, want %s", got, err, address)
			}
		}
	})
}
