package hypervisor

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"net/url"
	_ "unsafe" // for go:linkname

	"github.com/digitalocean/go-libvirt"
	"github.com/digitalocean/go-libvirt/socket"
	"github.com/digitalocean/go-libvirt/socket/dialers"
)

// The procedures that we call and that answer with a stream.
const (
	procedureDownload   = 209
	procedureScreenshot = 211
)

// go-libvirt has no public way to the connection for a URI.
//
//go:linkname dialerForURI github.com/digitalocean/go-libvirt.dialerForURI
func dialerForURI(*url.URL) (socket.Dialer, error)

func newRPC(conn net.Conn) *libvirt.Libvirt {
	return libvirt.NewWithDialer(dialers.NewAlreadyConnected(newOrderedConn(conn)))
}

// orderedConn delivers a call's reply before its stream. A busy libvirtd sometimes sends them the other way round. go-libvirt
// takes the first packet for the reply, so it would lose data without an error, or block the whole connection.
type orderedConn struct {
	net.Conn
	ready bytes.Buffer
	// Both are by the call's serial number.
	early   map[int32][]packet
	replied map[int32]bool
}

func newOrderedConn(conn net.Conn) *orderedConn {
	return &orderedConn{Conn: conn, early: map[int32][]packet{}, replied: map[int32]bool{}}
}

func (c *orderedConn) Read(to []byte) (int, error) {
	for c.ready.Len() == 0 {
		p, err := readPacket(c.Conn)
		if err != nil {
			return 0, err
		}
		c.accept(p)
	}
	return c.ready.Read(to)
}

// accept queues a packet from libvirtd for the reader. A busy libvirtd may send a call's stream of data before the
// call's reply, which go-libvirt cannot handle. So a stream's packets are held back until the reply has been queued.
func (c *orderedConn) accept(p packet) {
	switch {
	case p.Procedure != procedureDownload && p.Procedure != procedureScreenshot: // the call has no stream
		c.ready.Write(p.whole)
	case p.Type != socket.Stream: // the reply, which the packets that came early follow
		c.ready.Write(p.whole)
		early := c.early[p.Serial]
		delete(c.early, p.Serial)
		if p.Status == socket.StatusOK {
			c.replied[p.Serial] = true
			for _, data := range early {
				c.accept(data)
			}
		}
	case c.replied[p.Serial]:
		c.ready.Write(p.whole)
		if p.Status != socket.StatusContinue || len(p.whole) == packetHeadBytes { // the stream's end
			delete(c.replied, p.Serial)
		}
	default:
		c.early[p.Serial] = append(c.early[p.Serial], p)
	}
}

const packetHeadBytes = 28

type packetHead struct {
	Length uint32 // includes the head
	socket.Header
}

type packet struct {
	packetHead
	whole []byte
}

func readPacket(from io.Reader) (p packet, err error) {
	var whole bytes.Buffer
	if err = binary.Read(io.TeeReader(from, &whole), binary.BigEndian, &p.packetHead); err == nil {
		_, err = io.CopyN(&whole, from, int64(p.Length)-packetHeadBytes)
	}
	p.whole = whole.Bytes()
	return p, err
}
