package client_test

import (
	"bytes"
	"net"
	"sync"
	"testing"
)

// weather is what a link does with the bytes of its connections.
type weather int

const (
	fair weather = iota
	severed
	requestsLost
	answersLost
	// replayAnswersLost turns into answersLost after the answer that admits a client.
	replayAnswersLost
	// requestsHeld keeps what the client says until the site says something, and is fair from then on.
	requestsHeld
)

// link is a client's way to a site. Unlike sitetest.Link it follows a site to the port of its next start, and can
// fail in one direction.
type link struct {
	url string

	mu      sync.Mutex
	changed sync.Cond
	target  string
	weather weather
	conns   []net.Conn
	lost    int    // bytes
	passed  []byte // of requests, in this weather
	fatal   []byte // see [link.loseFrom]
}

func newLink(t testing.TB, target string) *link {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	l := &link{url: "nats://" + listener.Addr().String(), target: target}
	l.changed.L = &l.mu
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			l.connect(near)
		}
	}()
	t.Cleanup(func() {
		_ = listener.Close()
		l.set(severed)
	})
	return l
}

func (l *link) set(w weather) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.weather, l.lost, l.passed, l.fatal = w, 0, nil, nil; w == severed {
		for _, c := range l.conns {
			_ = c.Close()
		}
		l.conns = nil
	}
	l.changed.Broadcast()
}

func (l *link) lead(target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.target = target
}

func (l *link) lostBytes() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lost
}

// loseFrom turns the weather into requestsLost with the first request that has some bytes.
func (l *link) loseFrom(request []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fatal = request
}

func (l *link) hasPassed(request []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Contains(l.passed, request)
}

func (l *link) connect(near net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.weather != severed {
		if far, err := net.Dial("tcp", l.target); err == nil {
			l.conns = append(l.conns, near, far)
			go carry(far, near, l.passesRequest)
			go carry(near, far, l.passesAnswer)
			return
		}
	}
	_ = near.Close()
}

func carry(to, from net.Conn, passes func([]byte) bool) {
	defer to.Close()
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		if err == nil && passes(buffer[:n]) {
			_, err = to.Write(buffer[:n])
		}
		if err != nil {
			return
		}
	}
}

func (l *link) passesRequest(p []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.weather == requestsHeld {
		l.changed.Wait()
	}
	if l.fatal != nil && bytes.Contains(p, l.fatal) {
		l.weather = requestsLost
	}
	if l.weather == requestsLost {
		l.lost += len(p)
		return false
	}
	l.passed = append(l.passed, p...)
	return true
}

// admits reports whether some bytes have the end of an api.AttachReply that answers no probe.
func admits(p []byte) bool {
	return bytes.Contains(p, []byte(`"common"`)) && !bytes.Contains(p, []byte(`"promotions"`))
}

func (l *link) passesAnswer(p []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.weather == answersLost:
		l.lost += len(p)
		return false
	case l.weather == requestsHeld:
		l.weather = fair
		l.changed.Broadcast()
	case l.weather == replayAnswersLost && admits(p):
		l.weather = answersLost
	}
	return true
}
