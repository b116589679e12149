package device

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"sync"
	"time"

	"tidemark/internal/base/fault"
)

const (
	// callMax and answerMax bound the messages of a [Remote], in bytes.
	callMax, answerMax = 64 << 10, 64 << 20
	// callTimeout bounds a call whose caller sets no earlier deadline.
	callTimeout = 10 * time.Minute
)

// call is the one request of a connection to [Serve]. Exactly one field is set.
type call struct {
	Map   *Request `json:"map,omitempty"`
	Unmap *string  `json:"unmap,omitempty"`
	List  bool     `json:"list,omitempty"`
}

type answer struct {
	Device   Device    `json:"device,omitzero"`
	Devices  []Device  `json:"devices,omitempty"`
	Error    *failure  `json:"error,omitempty"`
	Warnings []logLine `json:"warnings,omitempty"`
}

// Serve answers the requests of [Remote] with h, until ctx ends. It closes l. Any client of l can make devices of all
// images, so only root should reach it.
func Serve(ctx context.Context, l net.Listener, h Host) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	defer l.Close()
	stopWatching := context.AfterFunc(ctx, func() { _ = l.Close() }) // that ends Accept
	defer stopWatching()
	for {
		conn, err := l.Accept()
		switch {
		case err == nil:
			calls.Go(func() { serveCall(ctx, conn, h) })
		case ctx.Err() == nil:
			return fmt.Errorf("accept requests for devices: %w", err)
		default:
			return nil
		}
	}
}

// serveCall reads one map, unmap or list request from conn, executes it with h, and sends the answer. It cancels the
// operation if the client closes the connection.
func serveCall(ctx context.Context, conn net.Conn, h Host) {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// Once ctx has ended, the connection gets one more second, to send the error.
	stopWatching := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now().Add(time.Second)) })
	defer stopWatching()

	var c call
	err := json.NewDecoder(io.LimitReader(conn, callMax)).Decode(&c)
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()

	var a answer
	h.Log = recordWarnings(h.Log, &a.Warnings)
	switch {
	case err != nil:
		err = fault.New(fault.Usage, "read the request: %w", err)
	case c.Map != nil:
		a.Device, err = h.Map(ctx, *c.Map)
	case c.Unmap != nil:
		err = h.Unmap(ctx, *c.Unmap)
	case c.List:
		a.Devices, err = h.List(ctx)
	default:
		err = fault.New(fault.Usage, "`tidemark map serve` does not know this request: upgrade it")
	}
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = fault.New(fault.NotReady, "`tidemark map serve` is stopping: %w", err)
	}
	a.Error = failureOf(err)
	// A failure to send is ignored: the client is gone, and has to ask again.
	_ = json.NewEncoder(conn).Encode(a)
}

// Remote is the [Mapper] that asks `tidemark map serve`. It connects for each call, and fails with not_ready while
// nothing listens, or if that process ends during the call.
type Remote struct {
	Socket string
	Log    *slog.Logger // for the warnings of its calls, which that process logs too; nil discards them
}

// Map implements [Mapper].
func (r Remote) Map(ctx context.Context, req Request) (Device, error) {
	a, err := r.call(ctx, call{Map: &req})
	return a.Device, err
}

// Unmap implements [Mapper].
func (r Remote) Unmap(ctx context.Context, name string) error {
	_, err := r.call(ctx, call{Unmap: &name})
	return err
}

// List implements [Mapper].
func (r Remote) List(ctx context.Context) ([]Device, error) {
	a, err := r.call(ctx, call{List: true})
	return a.Devices, err
}

// call sends one call over a new connection, logs the warnings of the answer, and returns its error.
func (r Remote) call(ctx context.Context, c call) (a answer, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", r.Socket)
	if err == nil {
		defer conn.Close()
		stopWatching := context.AfterFunc(ctx, func() { _ = conn.Close() }) // that ends the call
		defer stopWatching()
		if err = json.NewEncoder(conn).Encode(c); err == nil {
			err = json.NewDecoder(io.LimitReader(conn, answerMax)).Decode(&a)
		}
	}
	switch {
	case err == nil:
		repeatWarnings(ctx, r.Log, a.Warnings)
		return a, a.Error.err()
	case ctx.Err() != nil:
		return answer{}, fmt.Errorf("wait for `tidemark map serve` at %s: %w", r.Socket, ctx.Err())
	case errors.Is(err, fs.ErrPermission):
		return answer{}, fault.New(fault.Denied, "only root may map images: %w", err)
	}
	return answer{}, fault.New(fault.NotReady, "`tidemark map serve` does not answer at %s: %w", r.Socket, err)
}
