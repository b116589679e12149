package nbd_test

import (
	"bytes"
	"context"
	"testing"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

// borrowing opens devices that pass their writes to a channel, to be made later.
type borrowing struct {
	nbd.Exports
	nbd.Device
	writes chan func()
}

func (b borrowing) Open(ctx context.Context, name string) (_ nbd.Device, err error) {
	b.Device, err = b.Exports.Open(ctx, name)
	return b, err
}

func (b borrowing) WriteBorrowed(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	b.writes <- func() { b.Write(ctx, p, off, fua, done) }
}

func TestBorrowedDataOutlastsLaterRequests(t *testing.T) {
	t.Parallel()
	const count = 8
	for _, size := range []int{512, 32 << 10, 100 << 10} {
		disk, writes := newDisk(), make(chan func(), count)
		c := serveExports(t, nbd.Limits{}, borrowing{Exports: nbdtest.NewExports(disk), writes: writes}).simple(t)
		var want []byte
		var later []func()
		for i := range uint64(count) {
			data := bytes.Repeat([]byte{byte(i + 1)}, size)
			c.request(wire.Request{Command: wire.CmdWrite, Cookie: i, Offset: uint64(len(want)), Length: uint32(size)}, data)
			want, later = append(want, data...), append(later, <-writes)
		}
		for i, write := range later {
			write()
			if errno := c.errno(uint64(i)); errno != 0 {
				t.Fatal(errno)
			}
		}
		if !bytes.Equal(disk.Bytes(0, uint64(len(want))), want) {
			t.Errorf("writes of %d bytes were changed before they were answered", size)
		}
	}
}
