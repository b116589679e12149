package localsite

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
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
	dial := func(when, network string) net.Conn {
		conn, err := d.Dial("tcp", address)
		if err != nil || conn.RemoteAddr().Network() != network {
			t.Fatalf("%s: got %T, %v, want %s", when, conn, err, network)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	dial("without a shortcut", "tcp")
	l, err := ListenShortcut(t.Context(), strings.ToLower(address))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	conn := dial("with a shortcut", "unix")
	d.users[0]++
	dial("with another user's shortcut", "tcp")

	go func() {
		if conn, err := (&userListener{l, d.users}).Accept(); err == nil {
			_, _ = io.WriteString(conn, "INFO")
		}
	}()
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("another user's connection is served: %v", err)
	}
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
