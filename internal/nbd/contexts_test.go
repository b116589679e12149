package nbd_test

import (
	"context"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

const (
	monday  = wire.DirtyBitmap + "mon"
	oddName = wire.DirtyBitmap + "día 2: a,b"
)

// tracked exports a disk with two bitmaps: in monday the second block is dirty, of oddName nothing is known.
type tracked struct {
	nbd.Exports
	removed atomic.Bool // monday was
}

type trackedDevice struct {
	nbd.Device
	removed *atomic.Bool
}

func (e *tracked) Open(ctx context.Context, name string) (nbd.Device, error) {
	dev, err := e.Exports.Open(ctx, name)
	return trackedDevice{dev, &e.removed}, err
}

func (d trackedDevice) Bitmaps(context.Context) []nbd.Bitmap {
	all := []nbd.Bitmap{
		{Name: "mon", Extents: func(context.Context, uint64, uint64, int) ([]nbd.Extent, error) {
			if d.removed.Load() {
				return nil, fault.New(fault.NotFound, "removed")
			}
			return []nbd.Extent{{Length: 4096}, {Length: 4096, Dirty: true}, {Length: diskSize}}, nil
		}},
		{Name: oddName[len(wire.DirtyBitmap):], Extents: func(context.Context, uint64, uint64, int) ([]nbd.Extent, error) { return nil, nil }},
	}
	if d.removed.Load() {
		return all[1:]
	}
	return all
}

func dialTracked(t *testing.T) (*raw, *tracked) {
	e := &tracked{Exports: nbdtest.NewExports(newDisk())}
	c := serveExports(t, nbd.Limits{}, e).dial(t).hello()
	c.expect(wire.RepAck, wire.OptStructuredReply, nil)
	return c, e
}

// contexts sends queries and returns the names and numbers of the answer.
func (c *raw) contexts(opt wire.Option, qs ...string) (names []string, ids []uint32) {
	c.t.Helper()
	got := c.expect(wire.RepAck, opt, queries("disk", qs...))
	for _, a := range got[:len(got)-1] {
		names, ids = append(names, a.data[4:]), append(ids, binary.BigEndian.Uint32([]byte(a.data)))
	}
	return names, ids
}

func TestBitmapQueries(t *testing.T) {
	c, _ := dialTracked(t)
	const list, set = wire.OptListMetaContext, wire.OptSetMetaContext
	for _, q := range []struct {
		opt         wire.Option
		asked, want []string
	}{
		{list, nil, []string{wire.BaseAllocation, monday, oddName}},
		{list, []string{"base:"}, []string{wire.BaseAllocation}},
		{list, []string{"qemu:"}, []string{monday, oddName}},
		{list, []string{wire.DirtyBitmap, monday}, []string{monday, oddName}},
		{list, []string{oddName}, []string{oddName}},
		{list, []string{wire.DirtyBitmap + "mo", wire.DirtyBitmap + "día 2:", "qemu:allocation-depth"}, nil},
		{set, []string{"qemu:", wire.DirtyBitmap, wire.DirtyBitmap + "none"}, nil},
		{set, []string{oddName, oddName}, []string{oddName}},
	} {
		got, ids := c.contexts(q.opt, q.asked...)
		if !slices.Equal(got, q.want) || q.opt == list && slices.ContainsFunc(ids, func(id uint32) bool { return id != 0 }) {
			t.Errorf("option %d with %q: %q, numbered %v", q.opt, q.asked, got, ids)
		}
	}
}

func TestEachContextHasItsChunk(t *testing.T) {
	c, _ := dialTracked(t)
	_, ids := c.contexts(wire.OptSetMetaContext, oddName, wire.BaseAllocation, monday)
	if len(slices.Compact(slices.Sorted(slices.Values(ids)))) != 3 {
		t.Fatalf("the contexts are numbered %v", ids)
	}
	c.expect(wire.RepAck, wire.OptGo, export("disk"))
	const hole = wire.StateHole | wire.StateZero
	for flags, want := range map[uint16][][]uint32{
		0:                  {{ids[0], 10000, hole}, {ids[1], 4096, 0, 4096, wire.StateDirty, 1808, 0}, {ids[2], 10000, wire.StateDirty}},
		wire.CmdFlagReqOne: {{ids[0], 10000, hole}, {ids[1], 4096, 0}, {ids[2], 10000, wire.StateDirty}},
	} {
		c.request(wire.Request{Command: wire.CmdBlockStatus, Flags: flags, Cookie: 1, Length: 10000}, nil)
		for i, numbers := range want {
			payload, _ := binary.Append(nil, binary.BigEndian, numbers)
			if got := c.chunk(1); got.kind != wire.ChunkBlockStatus || got.done != (i == 2) || !slices.Equal(got.payload, payload) {
				t.Errorf("flags %d, chunk %d: %+v, want %v", flags, i, got, numbers)
			}
		}
	}
	c.alive()
}

func TestABitmapThatIsGoneIsAnError(t *testing.T) {
	for _, beforeGo := range []bool{true, false} {
		c, e := dialTracked(t)
		c.contexts(wire.OptSetMetaContext, wire.BaseAllocation, monday)
		e.removed.Store(beforeGo)
		c.expect(wire.RepAck, wire.OptGo, export("disk"))
		e.removed.Store(true)
		c.request(wire.Request{Command: wire.CmdBlockStatus, Cookie: 1, Length: 4096}, nil)
		if got := c.chunk(1); got.kind != wire.ChunkError || !got.done || wire.Errno(binary.BigEndian.Uint32(got.payload)) != wire.EIO {
			t.Errorf("removed before GO (%v): %+v", beforeGo, got)
		}
		c.alive()
	}
}
