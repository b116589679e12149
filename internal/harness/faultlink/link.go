package faultlink

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Rates of lines, in bytes per second.
const (
	Kbit = 1000 / 8
	Mbit = 1000 * Kbit
)

const (
	// queueTime is how long a line's queue is, as a home's router has it.
	queueTime = 250 * time.Millisecond
	// parcelBytes is what a connection puts on the line at a time.
	parcelBytes = 4 << 10
	// windowParcels is how much of a connection may be on the line: a window of 1 MiB.
	windowParcels = 256
)

// Line says what a link is like. All connections share it.
type Line struct {
	Rate      int           // bytes per second in each direction; zero: no bound
	RoundTrip time.Duration // there and back, when nothing is queued
}

// Link is a line to one address. Its connections come in at [Link.Addr].
type Link struct {
	target   string
	listener net.Listener
	there    way // to the target
	back     way
	closed   chan struct{}
	serving  sync.WaitGroup

	mu     sync.Mutex
	ended  bool
	open   map[net.Conn]bool // both ends of every connection
	made   int               // connections ever
	atOnce int               // connections open now
}

// Listen opens a link to HOST:PORT, on a loopback address of its own.
func Listen(target string, line Line) (*Link, error) {
	listener, err := (&net.ListenConfig{Control: narrow}).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &Link{target: target, listener: listener, closed: make(chan struct{}), open: map[net.Conn]bool{}}
	l.Become(line)
	l.serving.Go(l.accept)
	return l, nil
}

// Addr is where connections come in, as HOST:PORT.
func (l *Link) Addr() string { return l.listener.Addr().String() }

// URL is the same for a client of NATS.
func (l *Link) URL() string { return "nats://" + l.Addr() }

// Become changes the line for what is put on it from now on.
func (l *Link) Become(line Line) {
	l.there.become(line)
	l.back.become(line)
}

// Carried returns the bytes that were put on the line so far, to the target and back.
func (l *Link) Carried() (there, back int64) { return l.there.carried.Load(), l.back.carried.Load() }

// Connections returns how many are open now, and how many there have ever been.
func (l *Link) Connections() (now, ever int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.atOnce, l.made
}

// Close ends every connection, and returns when nothing runs any more. It is called once.
func (l *Link) Close() {
	_ = l.listener.Close()
	close(l.closed)
	l.mu.Lock()
	l.ended = true
	for conn := range l.open {
		_ = conn.Close()
	}
	l.mu.Unlock()
	l.serving.Wait()
}

func (l *Link) accept() {
	for {
		near, err := l.listener.Accept()
		if err != nil {
			return
		}
		l.serving.Go(func() { l.serve(near) })
	}
}

// serve carries one connection until both directions have ended.
func (l *Link) serve(near net.Conn) {
	defer l.forget(near)
	if !l.adopt(near) {
		return
	}
	l.count(1)
	defer l.count(-1)
	l.pause(l.there.delay()) // until the other end hears of it
	dialer := net.Dialer{Control: narrow}
	far, err := dialer.Dial("tcp", l.target)
	if err != nil {
		return
	}
	defer l.forget(far)
	if !l.adopt(far) {
		return
	}
	var passing sync.WaitGroup
	passing.Go(func() { l.pass(far, near, &l.there) })
	passing.Go(func() { l.pass(near, far, &l.back) })
	passing.Wait()
}

// adopt notes one end of a connection; false means that the link is closed.
func (l *Link) adopt(conn net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[conn] = true
	return !l.ended
}

func (l *Link) forget(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, conn)
	_ = conn.Close()
}

func (l *Link) count(more int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.atOnce += more
	l.made += max(0, more)
}

// parcel is what is on the line; without data, the end of its connection.
type parcel struct {
	data []byte
	due  time.Time // when it comes out
}

// pass carries one direction of a connection. Its end travels as its bytes do.
func (l *Link) pass(to, from net.Conn, w *way) {
	under := make(chan parcel, windowParcels)
	var arriving sync.WaitGroup
	arriving.Go(func() {
		for p := range under {
			l.pause(time.Until(p.due))
			if _, err := to.Write(p.data); err != nil {
				_ = from.Close() // what is still on the line comes, for nothing
			}
		}
		_ = to.Close()
	})
	for {
		data := make([]byte, parcelBytes)
		n, err := from.Read(data)
		if n > 0 || err != nil {
			under <- parcel{data[:n], w.put(n, l.pause)}
		}
		if err != nil {
			break
		}
	}
	close(under)
	arriving.Wait()
}

// pause waits for a time, or until the link is closed.
func (l *Link) pause(d time.Duration) {
	if d <= 0 {
		return
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-l.closed:
	}
}

// way is one direction of a line.
type way struct {
	carried atomic.Int64
	turn    sync.Mutex // held while a parcel waits for room in the queue: who came first goes first

	mu   sync.Mutex
	line Line
	free time.Time // when the line has carried all that it was given; in turn
}

func (w *way) become(line Line) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.line = line
}

func (w *way) now() Line {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.line
}

func (w *way) delay() time.Duration { return w.now().RoundTrip / 2 }

// put waits for room in the queue, puts n bytes on the line, and returns when they come out.
func (w *way) put(n int, pause func(time.Duration)) time.Time {
	w.turn.Lock()
	defer w.turn.Unlock()
	pause(time.Until(w.free.Add(-queueTime)))
	if now := time.Now(); w.free.Before(now) {
		w.free = now
	}
	line := w.now()
	if line.Rate > 0 {
		w.free = w.free.Add(time.Duration(n) * time.Second / time.Duration(line.Rate))
	}
	w.carried.Add(int64(n))
	return w.free.Add(line.RoundTrip / 2)
}
