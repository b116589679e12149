package transport

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// pair returns the ends of a pipe. The owner says that its NATS listens at via, or where it does.
func pair(t *testing.T, via string, meddle func(*Offer)) (client, owner *Conn) {
	t.Helper()
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(s.Shutdown)
	s.ReadyForConnections(time.Minute)
	connect := func() *nats.Conn {
		nc, err := nats.Connect(s.ClientURL(), nats.Timeout(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		return nc
	}
	nc, owners := connect(), connect()
	accepted := make(chan *Conn, 1)
	client, err = Dial(t.Context(), nc, func(inbox string) (Offer, error) {
		offered, err := Make(t.Context(), owners, "pipe.", inbox, cmp.Or(via, s.ClientURL()))
		if err != nil {
			return Offer{}, err
		}
		go func() {
			conn, _ := offered.Accept(t.Context())
			accepted <- conn
		}()
		offer := offered.Offer
		meddle(&offer)
		return offer, owners.Flush()
	})
	if err != nil {
		t.Fatal(err)
	}
	owner = <-accepted
	t.Cleanup(client.Close)
	t.Cleanup(owner.Close)
	return client, owner
}

func frame(data []byte) func([]byte) []byte {
	return func(b []byte) []byte { return append(b, data...) }
}

func TestFramesArriveInOrderEitherWay(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		via    string
		meddle func(*Offer)
		socket bool
	}{
		"straight to the owner's server": {"", func(*Offer) {}, runtime.GOOS == "linux"},
		"through a proxy":                {"nats://127.0.0.1:1", func(*Offer) {}, false},
		"without the secret": {"", func(o *Offer) {
			if o.Socket != nil {
				o.Socket = &Socket{Name: o.Socket.Name, Knock: o.Socket.Answer, Answer: o.Socket.Answer, Ports: o.Socket.Ports}
			}
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, owner := pair(t, c.via, c.meddle)
			if _, socket := client.stream.(net.Conn); socket != c.socket {
				t.Errorf("it runs over a %T", client.stream)
			}
			sizes := []int{1, readMin - lengthBytes, readMin, 3, chunkMax + 1, FrameMax, 4096}
			for i, size := range sizes {
				client.Send(i%2 == 0, frame(bytes.Repeat([]byte{byte(i)}, size)))
			}
			client.Finish()
			for i, size := range sizes {
				if got, err := owner.Next(); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{byte(i)}, size)) {
					t.Fatalf("frame %d has %d bytes, not %d: %v", i, len(got), size, err)
				}
			}
			// A socket that is closed with an unread heartbeat is reset, after the data that it has sent.
			if _, err := owner.Next(); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("at the end: %v", err)
			}
		})
	}
}

func TestDroppedMessageBreaksThePipe(t *testing.T) {
	t.Parallel()
	m := &natsStream{in: make(chan *nats.Msg, 2)}
	m.in <- &nats.Msg{Data: []byte("\x00\x00\x00\x00\x00\x00\x00\x01one")}
	m.in <- &nats.Msg{Data: []byte("\x00\x00\x00\x00\x00\x00\x00\x03three")}
	if got, err := io.ReadAll(m); string(got) != "one" || !errors.Is(err, errGap) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestIdlePipeLastsAndSilentOneBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		a, b := newConn(here), newConn(there)
		go func() { _, _ = b.Next() }()
		time.AfterFunc(time.Hour, func() { b.Send(false, frame([]byte("late"))) })
		if got, err := a.Next(); string(got) != "late" {
			t.Errorf("after an idle hour: %v", err)
		}
		a.Close()

		here, there = net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		began := time.Now()
		if _, err := newConn(here).Next(); !errors.Is(err, ErrSilent) || time.Since(began) > SilenceTimeout+heartbeatInterval {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestOverlongFrameIsRefusedBeforeItComes(t *testing.T) {
	t.Parallel()
	here, there := net.Pipe()
	go func() { _, _ = there.Write([]byte{0xff, 0xff, 0xff, 0xff}) }()
	c := newConn(here)
	if _, err := c.Next(); err == nil || errors.Is(err, ErrSilent) || len(c.in) != readMin {
		t.Errorf("%v, with a buffer of %d bytes", err, len(c.in))
	}
}
