package nbd_test

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

// remote opens devices that pass their small reads to a channel. Each fills its buffer with its offset.
type remote struct {
	nbd.Exports
	nbd.Device
	reads chan func(error)
}

func (r remote) Open(ctx context.Context, name string) (_ nbd.Device, err error) {
	r.Device, err = r.Exports.Open(ctx, name)
	return r, err
}

func (r remote) AsyncReads(context.Context) nbd.StartRead {
	return func(p []byte, off uint64, done func(error)) {
		copy(p, bytes.Repeat([]byte{byte(off)}, len(p)))
		r.reads <- done
	}
}

func TestAsyncReadsCompleteInAnyOrder(t *testing.T) {
	t.Parallel()
	reads := make(chan func(error), 1)
	c := serveExports(t, nbd.Limits{ReadsPerConn: 1}, remote{Exports: nbdtest.NewExports(newDisk()), reads: reads}).simple(t)
	sizes := []int{1, 4096, 4096, nbd.AsyncReadMax}
	var started []func(error)
	for i, size := range sizes {
		c.request(wire.Request{Command: wire.CmdRead, Cookie: uint64(i), Offset: uint64(i), Length: uint32(size)}, nil)
		started = append(started, <-reads)
	}
	c.request(wire.Request{Command: wire.CmdRead, Cookie: 9, Length: nbd.AsyncReadMax + 1}, nil) // this one takes ReadAt
	if errno := c.errno(9); errno != 0 {
		t.Fatal(errno)
	}
	c.recv(nbd.AsyncReadMax + 1)
	for i, done := range slices.Backward(started) {
		if i == 2 {
			if done(wire.EIO); c.errno(2) != wire.EIO {
				t.Error("a failure is not reported")
			}
		} else if done(nil); c.errno(uint64(i)) != 0 || !bytes.Equal(c.recv(sizes[i]), bytes.Repeat([]byte{byte(i)}, sizes[i])) {
			t.Errorf("read %d has the wrong reply", i)
		}
	}
}
