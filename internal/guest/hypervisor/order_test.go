package hypervisor

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"testing"

	"github.com/digitalocean/go-libvirt/socket"
)

func TestAReplyComesBeforeItsStream(t *testing.T) {
	packets := map[rune]struct {
		procedure, kind, status uint32
		serial                  int32
		payload                 string
	}{
		'r': {procedureDownload, socket.Reply, socket.StatusOK, 1, ""},
		'f': {procedureDownload, socket.Reply, socket.StatusError, 1, "refused"},
		'a': {procedureDownload, socket.Stream, socket.StatusContinue, 1, "first"},
		'b': {procedureDownload, socket.Stream, socket.StatusContinue, 1, "second"},
		'z': {procedureDownload, socket.Stream, socket.StatusContinue, 1, ""},
		'x': {procedureDownload, socket.Stream, socket.StatusError, 1, "broken"},
		'R': {procedureScreenshot, socket.Reply, socket.StatusOK, 2, "image/png"},
		'A': {procedureScreenshot, socket.Stream, socket.StatusContinue, 2, "picture"},
		'Z': {procedureScreenshot, socket.Stream, socket.StatusContinue, 2, ""},
		'-': {1, socket.Reply, socket.StatusOK, 3, "another call"},
	}
	encode := func(names string) (wire []byte) {
		for _, name := range names {
			p := packets[name]
			header := socket.Header{Procedure: p.procedure, Type: p.kind, Serial: p.serial, Status: p.status}
			head, err := binary.Append(nil, binary.BigEndian, packetHead{uint32(packetHeadBytes + len(p.payload)), header})
			if err != nil {
				t.Fatal(err)
			}
			wire = append(append(wire, head...), p.payload...)
		}
		return wire
	}
	for sent, want := range map[string]string{
		"ra-bz": "ra-bz", "arbz": "rabz", "abz-r": "-rabz", "aARrZz": "RAraZz", "axr": "rax", "af": "f",
	} {
		ours, theirs := net.Pipe()
		wire, conn := encode(sent), newOrderedConn(ours)
		go func() {
			defer theirs.Close()
			_, _ = theirs.Write(wire) // the reader notices what is missing
		}()
		got, err := io.ReadAll(conn)
		if err != nil || !bytes.Equal(got, encode(want)) || len(conn.early)+len(conn.replied) > 0 {
			t.Errorf("%s: read %q, %v, and kept %v and %v; want %s", sent, got, err, conn.early, conn.replied, want)
		}
	}
}
