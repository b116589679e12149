// Package portmux carries many connections through one stream of bytes, such as the serial port of a virtual machine
// without a network. Each frame has the number of its connection and the length of its data. One without data ends
// that connection.
package portmux

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
)

const headerBytes, dataMax = 8, 32 << 10

type mux struct {
	port    io.ReadWriter
	sending sync.Mutex
	conns   sync.Map // by number
}

// Forward passes the connections of l through port, until that fails.
func Forward(port io.ReadWriter, l net.Listener) error {
	m := &mux{port: port}
	go func() {
		for number := uint32(1); ; number++ {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			m.conns.Store(number, conn)
			m.send(number, []byte{0}) // the server speaks first, so the first frame only opens
			go m.carry(number, conn)
		}
	}()
	return m.receive(nil)
}

// Connect is the other end of [Forward]. It leads each connection to a unix socket, until port fails.
func Connect(port io.ReadWriter, socket string) error {
	m := &mux{port: port}
	return m.receive(func(number uint32) {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			m.send(number, nil)
			return
		}
		m.conns.Store(number, conn)
		go m.carry(number, conn)
	})
}

func (m *mux) send(number uint32, data []byte) {
	frame := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, number), uint32(len(data)))
	m.sending.Lock()
	defer m.sending.Unlock()
	_, _ = m.port.Write(append(frame, data...)) // receive sees a broken port too
}

func (m *mux) carry(number uint32, conn net.Conn) {
	for data := make([]byte, dataMax); ; {
		n, _ := conn.Read(data) // an error comes without data
		if m.send(number, data[:n]); n == 0 {
			m.conns.Delete(number)
			_ = conn.Close()
			return
		}
	}
}

// receive delivers the frames. It calls open, which may be nil, for the first one of each connection.
func (m *mux) receive(open func(number uint32)) error {
	frame, opened := make([]byte, headerBytes+dataMax), uint32(0)
	for {
		if _, err := io.ReadFull(m.port, frame[:headerBytes]); err != nil {
			return err
		}
		number, data := binary.BigEndian.Uint32(frame), frame[headerBytes:][:binary.BigEndian.Uint32(frame[4:])]
		if _, err := io.ReadFull(m.port, data); err != nil {
			return err
		}
		stored, _ := m.conns.Load(number)
		switch conn, known := stored.(net.Conn); {
		case open != nil && number > opened:
			opened = number
			open(number)
		case known && len(data) == 0:
			_ = conn.Close()
		case known:
			_, _ = conn.Write(data) // carry sees a broken connection too
		}
	}
}
