package device

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/deviceproto"
)

const (
	// A helper tries to reach its gateway after delays within these bounds.
	retryMin, retryMax = 5 * time.Millisecond, 200 * time.Millisecond
	// readBufferBytes holds many small replies. Larger data bypasses it.
	readBufferBytes = 64 << 10
	// joinedBytesMax is how much of a write's data is copied, to be sent with its header.
	joinedBytesMax = 32 << 10
)

// errNoGateway marks the failure to reach a gateway, as opposed to its refusal.
var errNoGateway = errors.New("no gateway answers")

// ask sends a request to the gateway at socket, and returns the reply. A successful Map or Resume begins a session, so
// ask then also returns the connection, which from now on carries the device's NBD requests. In all other cases, the
// connection is nil.
func ask(ctx context.Context, socket string, req deviceproto.Request) (reply deviceproto.Reply, _ net.Conn, _ error) {
	req.Level = events.LevelNewest
	question, _ := json.Marshal(req) // plain data always encode
	text, conn, err := nbdclient.Private(ctx, "unix", socket, question)
	_, refused := errors.AsType[*nbdclient.RefusedError](err)
	switch {
	case refused && req.Verb == deviceproto.Resume:
		return reply, nil, fault.New(fault.NotReady, "%s: %w", socket, err)
	case refused:
		return reply, nil, fault.New(fault.Denied, "%s is not the socket of a gateway, or that is too busy for devices: %w", socket, err)
	case errors.Is(err, fs.ErrPermission):
		return reply, nil, fault.New(fault.Denied, "%w", err)
	case err != nil:
		return reply, nil, fault.New(fault.NotReady, "%w at %s: %w", errNoGateway, socket, err)
	}

	err = json.Unmarshal(text, &reply)
	beginsSession := req.Verb == deviceproto.Map || req.Verb == deviceproto.Resume
	switch {
	case reply.Writer != nil:
		err = fault.New(fault.Busy, "%w", &HeldError{Message: reply.Message, Client: reply.Writer.Client, Name: reply.Writer.Name})
	case reply.Code != "":
		err = fault.New(reply.Code, "%s", reply.Message)
	case err == nil && beginsSession:
		return reply, conn, nil
	}
	_ = conn.Close() // it carries nothing more
	return reply, nil, err
}

// AwaitedPeers asks a gateway which peer sites the image's primary site should hear from before a guest is started on
// the image.
func AwaitedPeers(ctx context.Context, socket, image string) (deviceproto.Awaited, error) {
	reply, _, err := ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Peers, Image: image})
	if reply.Awaited == nil {
		return deviceproto.Awaited{}, err
	}
	return *reply.Awaited, err
}

// Ask sends a gateway a request that begins no session.
func Ask(ctx context.Context, socket string, req deviceproto.Request) (deviceproto.Reply, error) {
	reply, _, err := ask(ctx, socket, req)
	return reply, err
}

// ContentVersion asks a gateway for a string that identifies the present content of an image. The string stays the same
// as long as the name refers to the same image and the content of that image is unchanged.
func ContentVersion(ctx context.Context, socket, image string) (string, error) {
	reply, _, err := ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Inspect, Image: image})
	return reply.Version(), err
}

// request is a request of the kernel.
type request struct {
	wire.Request
	data []byte // what to write, or where to read to; the relay uses it until it calls done
	done func(wire.Errno)
}

// relay passes a device's requests to its gateway, and resends the unanswered ones on each new connection.
//
// Sending a write twice is harmless: until it is answered, the kernel sends nothing that depends on it. And the gateway
// executes nothing of an earlier connection after it has accepted a new one.
type relay struct {
	// telling is called whenever the kernel learns that the relay has failed for good, from an EIO.
	telling func()
	// endsWithEIO is set if the connection's last answer was EIO. A gateway fails a device's requests before it hangs up,
	// so the kernel may have learned of the failure although no request is pending.
	endsWithEIO bool // used only by the goroutine of run

	buffers sync.Pool  // of *[]byte, for the data of requests
	sending sync.Mutex // held while requests go out; taken before mu
	out     []byte     // guarded by sending

	mu      sync.Mutex
	conn    io.WriteCloser // nil while the gateway is away
	pending map[uint64]*request
	cookie  uint64 // of the last request
	failed  bool
}

// buffer returns at least size bytes, which the caller should put back into buffers.
func (y *relay) buffer(size int) *[]byte {
	if b, ok := y.buffers.Get().(*[]byte); ok && len(*b) >= size {
		return b
	}
	return new(make([]byte, size))
}

// submit sends a request of the kernel to the gateway, or keeps the request until the gateway is reachable again. If
// the device has failed for good, the request fails with EIO. r.done is called exactly once, from any goroutine.
func (y *relay) submit(r *request) {
	y.sending.Lock()
	defer y.sending.Unlock()
	y.mu.Lock()
	conn, failed := y.conn, y.failed
	if !failed {
		y.cookie++
		r.Cookie = y.cookie
		y.pending[y.cookie] = r
	}
	y.mu.Unlock()

	if failed {
		y.telling() // records that the kernel is being told of the failure
		r.done(wire.EIO)
	} else if conn != nil {
		y.send(conn, r)
	}
}

// send writes a request. After an error it closes the connection, so that [relay.receive] ends too.
func (y *relay) send(conn io.WriteCloser, r *request) {
	var rest []byte
	y.out = r.Append(y.out[:0])
	if r.Command == wire.CmdWrite {
		joined := min(len(r.data), joinedBytesMax)
		y.out = append(y.out, r.data[:joined]...)
		rest = r.data[joined:]
	}
	_, err := conn.Write(y.out)
	if err == nil && len(rest) > 0 {
		_, err = conn.Write(rest)
	}
	if err != nil {
		_ = conn.Close()
	}
}

// submitted returns the number of requests so far.
func (y *relay) submitted() uint64 {
	y.mu.Lock()
	defer y.mu.Unlock()
	return y.cookie
}

// run passes a device's requests to the gateway over conn, and receives the replies. Whenever the connection breaks,
// run gets a new connection from resume, and resends the unanswered requests. If resume fails, run returns, and all
// pending and later requests fail with EIO.
func (y *relay) run(conn io.ReadWriteCloser, resume func() (io.ReadWriteCloser, error)) {
	replies := bufio.NewReaderSize(nil, readBufferBytes)
	for {
		var resending sync.WaitGroup
		resending.Go(func() { y.resend(conn) }) // concurrently, because a gateway stops reading while its replies are not read
		replies.Reset(conn)
		y.endsWithEIO = false
		for y.receive(replies) == nil {
		}

		_ = conn.Close() // it is broken
		resending.Wait()
		y.mu.Lock()
		y.conn = nil
		y.mu.Unlock()

		var err error
		if conn, err = resume(); err != nil {
			break
		}
	}

	// The device cannot continue, so the pending requests fail, and so will all later ones.
	y.sending.Lock()
	defer y.sending.Unlock()
	y.mu.Lock()
	defer y.mu.Unlock()
	// The kernel learns of the failure if the gateway's last reply was an EIO, or a request is about to get one. telling
	// saves that fact in the device's record (Told), so that the unmap can clear the gateway's record of lost writes.
	if y.endsWithEIO || len(y.pending) > 0 {
		y.telling()
	}
	for _, r := range y.pending {
		r.done(wire.EIO)
	}
	y.pending = nil
	y.failed = true
}

// resend makes conn the relay's connection to the gateway, and sends all unanswered requests over it, in their original
// order and before any new request.
func (y *relay) resend(conn io.WriteCloser) {
	y.sending.Lock()
	defer y.sending.Unlock()
	y.mu.Lock()
	y.conn = conn
	var all []*request
	for _, cookie := range slices.Sorted(maps.Keys(y.pending)) {
		all = append(all, y.pending[cookie])
	}
	y.mu.Unlock()
	for _, r := range all {
		y.send(conn, r)
	}
}

// receive reads one reply of the gateway, and completes the request that it answers. An error means that the connection
// is unusable. The request then stays pending, to be resent over the next connection.
func (y *relay) receive(replies *bufio.Reader) error {
	header, err := replies.Peek(wire.SimpleSize)
	if err != nil {
		return err
	}
	magic := binary.BigEndian.Uint32(header)
	errno := wire.Errno(binary.BigEndian.Uint32(header[4:]))
	cookie := binary.BigEndian.Uint64(header[8:])
	y.mu.Lock()
	r := y.pending[cookie]
	y.mu.Unlock()
	switch {
	case r == nil || magic != wire.MagicSimple:
		return errors.New("the gateway's reply is malformed")
	case errno == wire.ESHUTDOWN:
		return errno
	}

	_, _ = replies.Discard(wire.SimpleSize) // Peek has buffered these bytes
	if r.Command == wire.CmdRead && errno == 0 {
		if _, err := io.ReadFull(replies, r.data); err != nil {
			return err
		}
	}
	y.mu.Lock()
	delete(y.pending, r.Cookie)
	y.mu.Unlock()
	y.endsWithEIO = errno == wire.EIO
	r.done(errno)
	return nil
}

// askUntil repeats a request to the gateway of the device r until the request succeeds or ctx ends. It also gives up at
// an error for which the function final returns true. If ctx ends during an attempt, askUntil returns the error of the
// previous attempt, or a timeout error if there was no previous attempt.
func askUntil(
	ctx context.Context, r *record, verb deviceproto.Verb, final func(error) bool,
) (reply deviceproto.Reply, conn net.Conn, err error) {
	backoff := wait.Backoff{First: retryMin, Max: retryMax}
	for {
		before := err
		reply, conn, err = ask(ctx, r.Gateway, r.request(verb))
		switch {
		case err == nil:
			return reply, conn, nil
		case ctx.Err() != nil && before != nil:
			return reply, nil, before
		case ctx.Err() != nil:
			return reply, nil, fault.New(fault.Timeout, "the gateway at %s has not answered for %s in time: its log says what it waits for",
				r.Gateway, r.Image)
		case final(err) || !wait.Sleep(ctx, backoff.Next()):
			return reply, nil, err
		}
	}
}
