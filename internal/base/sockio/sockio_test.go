package sockio

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/iotest"
	"time"
)

func TestWithAndWithoutTheScheduler(t *testing.T) {
	for name, bypassed := range map[string]bool{"announced": false, "unannounced": true} {
		bypass.Store(bypassed)
		t.Run(name+" shortcut", testShortcutNeverWaits)
		t.Run(name+" pieces", testPiecesArriveWhole)
		t.Run(name+" errors", testErrorsAreThoseOfPackageNet)
	}
}

func pair(t *testing.T) (client, conn net.Conn) {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }() // only accepted from
	client, err = net.Dial("unix", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	conn, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = client.Close(), conn.Close() })
	return client, conn
}

// An unread socket accepts some replies whole, one perhaps in part, and then none. No byte is lost or repeated.
func testShortcutNeverWaits(t *testing.T) {
	client, conn := pair(t)
	s := To(conn)
	if long := make([]byte, sendMax+1); len(s.Send(long)) != len(long) {
		t.Error("a long reply is not left to the writer")
	}
	var sent []byte
	for n, left := 0, 0; left == 0; n++ {
		reply := bytes.Repeat([]byte{byte(n)}, sendMax)
		left = len(s.Send(reply))
		sent = append(sent, reply[:len(reply)-left]...)
	}
	_ = conn.Close() // the client reads what was taken
	if len(s.Send([]byte("late"))) != len("late") {
		t.Error("a closed socket takes a reply")
	}
	if got, err := io.ReadAll(client); err != nil || len(sent) == 0 || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes arrived of %d that were taken: %v", len(got), len(sent), err)
	}
}

func testPiecesArriveWhole(t *testing.T) {
	for name, sizes := range map[string][]int{
		"none":                     nil,
		"empty ones":               {0, 3, 0, 5, 0},
		"more than one call takes": slices.Repeat([]int{7}, 2*piecesMax+1),
		"more than a socket holds": {100, 1 << 20, 100},
	} {
		client, conn := pair(t)
		var pieces [][]byte
		for i, size := range sizes {
			pieces = append(pieces, make([]byte, size))
			_, _ = rand.Read(pieces[i])
		}
		want, written := slices.Concat(pieces...), make(chan error)
		go func() { written <- errors.Join(To(conn).WriteAll(pieces...), conn.Close()) }()
		got, err := io.ReadAll(iotest.HalfReader(From(client)))
		if err = errors.Join(err, <-written); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes arrived of %d: %v", name, len(got), len(want), err)
		}
	}
}

func testErrorsAreThoseOfPackageNet(t *testing.T) {
	client, conn := pair(t)
	expect := func(reading, writing error) {
		t.Helper()
		if _, err := From(conn).Read(make([]byte, 1)); !errors.Is(err, reading) {
			t.Errorf("a read returns %v, want %v", err, reading)
		}
		if err := To(conn).WriteAll(make([]byte, 16<<20)); !errors.Is(err, writing) {
			t.Errorf("a write returns %v, want %v", err, writing)
		}
	}
	To(conn).Send([]byte("unread"))
	_ = conn.SetDeadline(time.Unix(1, 0))
	expect(os.ErrDeadlineExceeded, os.ErrDeadlineExceeded)
	_, _ = conn.SetDeadline(time.Time{}), client.Close() // with unread data
	expect(syscall.ECONNRESET, syscall.EPIPE)
	_ = conn.Close()
	expect(net.ErrClosed, net.ErrClosed)
}
