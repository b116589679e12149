package transport

import (
	"io"
	"sync"
)

// offers has a chan *Conn for each offer of this process that waits for its client, by subject. The subject is random
// and has passed through NATS, so NATS permissions decide here too.
var offers sync.Map //nolint:gochecknoglobals // client and owner share nothing but the process

// dialMemory connects to an offer of this process. It returns nil if there is none.
func dialMemory(subject string) *Conn {
	offer, _ := offers.LoadAndDelete(subject)
	accepted, ok := offer.(chan *Conn)
	if !ok {
		return nil
	}
	client := &Conn{kick: make(chan struct{}, 1), done: make(chan struct{})}
	client.peer = &Conn{kick: make(chan struct{}, 1), done: make(chan struct{}), peer: client}
	accepted <- client.peer
	return client
}

// withdraw ends the offer in memory, and closes the connection of a client that has taken it too late.
func (o *Offered) withdraw() {
	_, stillOpen := offers.LoadAndDelete(o.Subject)
	if !stillOpen && o.inMemory != nil { // a client has taken the offer, and Accept has not returned its connection
		conn := <-o.inMemory
		conn.Close()
	}
}

// takeFromPeer waits for frames of the other end, and exchanges its send buffer for the consumed read buffer. There are
// no heartbeats, because one end cannot die or freeze without the other.
func (c *Conn) takeFromPeer() error {
	for peer := c.peer; ; {
		peer.mu.Lock()
		c.in, peer.out = peer.out, c.in[:0]
		if len(c.in) == 0 && peer.finishing {
			peer.breakLocked(errClosed)
		}
		peer.mu.Unlock()
		c.from = 0
		c.to = len(c.in)
		if c.to > 0 {
			peer.taken.Notify()
			return nil
		}
		select {
		case <-peer.kick:
		case <-c.done:
			return io.EOF
		}
	}
}
