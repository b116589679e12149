package nbd_test

import (
	"context"
	"slices"
	"testing"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

// hinted opens devices that report, for each write, whether others are queued after it.
type hinted struct {
	nbd.Exports
	nbd.Device
	queued chan bool
}

func (h hinted) Open(ctx context.Context, name string) (_ nbd.Device, err error) {
	h.Device, err = h.Exports.Open(ctx, name)
	return h, err
}

func (h hinted) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	h.queued <- nbd.WritesQueued(ctx)
	h.Device.Write(ctx, p, off, fua, done)
}

func TestDeviceLearnsOfQueuedWrites(t *testing.T) {
	t.Parallel()
	const size = 512
	write := append(wire.Request{Command: wire.CmdWrite, Length: size}.Append(nil), make([]byte, size)...)
	flush := wire.Request{Command: wire.CmdFlush}.Append(nil)
	for name, c := range map[string]struct {
		next []byte
		want bool
	}{
		"nothing":          {nil, false},
		"a flush":          {flush, false},
		"part of a header": {write[:wire.RequestSize-1], false},
		"a write":          {write, true},
	} {
		queued := make(chan bool, 2)
		client := serveExports(t, nbd.Limits{}, hinted{Exports: nbdtest.NewExports(newDisk()), queued: queued}).simple(t)
		client.send(slices.Concat(write, c.next)) // one small write to a unix socket arrives whole
		if got := <-queued; got != c.want {
			t.Errorf("with %s after a write, WritesQueued is %v", name, got)
		}
		if c.want && <-queued {
			t.Errorf("with %s after a write, the hint stays for the next one", name)
		}
	}
}
