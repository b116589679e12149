package sockwrite

import (
	"bytes"
	"io"
	"net"
	"path/filepath"
	"testing"
)

// An unread socket accepts some replies whole, one perhaps in part, and then none. No byte is lost or repeated.
func TestShortcutNeverWaits(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }() // only accepted from
	client, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }() // only read
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	s := To(conn)
	if long := make([]byte, bytesMax+1); len(s.Send(long)) != len(long) {
		t.Error("a long reply is not left to the writer")
	}
	var sent []byte
	for n, left := 0, 0; left == 0; n++ {
		reply := bytes.Repeat([]byte{byte(n)}, bytesMax)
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
