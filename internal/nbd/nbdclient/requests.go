package nbdclient

import (
	"context"

	"tidemark/internal/nbd/wire"
)

// zeroMax is the most that one TRIM or WRITE_ZEROES covers here, in bytes: the largest
// length on the wire that keeps any alignment.
const zeroMax = 1 << 30

// ReadAt fills p from off.
func (c *Conn) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return c.eachPiece(uint64(len(p)), uint64(c.params.payloadMax), func(at, n uint64) error {
		r := wire.Request{Command: wire.CmdRead, Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r, data: p[at : at+n]}, nil)
	})
}

// WriteAt writes p at off; with fua it is on stable storage when WriteAt returns nil.
func (c *Conn) WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error {
	return c.eachPiece(uint64(len(p)), uint64(c.params.payloadMax), func(at, n uint64) error {
		r := wire.Request{Command: wire.CmdWrite, Flags: c.fua(fua), Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r}, p[at:at+n])
	})
}

// Zero makes a range read as zeroes and keeps its space allocated; [wire.ENOTSUP] if
// the server cannot.
func (c *Conn) Zero(ctx context.Context, off, length uint64, fua bool) error {
	if c.params.flags&wire.FlagSendWriteZeroes == 0 {
		return wire.ENOTSUP
	}
	return c.rangeCommand(ctx, wire.CmdWriteZeroes, wire.CmdFlagNoHole|c.fua(fua), off, length)
}

// Trim deallocates a range. Its content afterwards depends on the server. It returns [wire.ENOTSUP] if the server does
// not support it.
func (c *Conn) Trim(ctx context.Context, off, length uint64, fua bool) error {
	if c.params.flags&wire.FlagSendTrim == 0 {
		return wire.ENOTSUP
	}
	return c.rangeCommand(ctx, wire.CmdTrim, c.fua(fua), off, length)
}

// Flush returns nil when every write that was answered before is on stable storage. It returns [wire.ENOTSUP] if the
// server does not support it.
func (c *Conn) Flush(ctx context.Context) error {
	if c.params.flags&wire.FlagSendFlush == 0 {
		return wire.ENOTSUP
	}
	return c.do(ctx, &call{request: wire.Request{Command: wire.CmdFlush}}, nil)
}

// Extents returns the state of every byte of a range, in order, with equal neighbours merged. It returns [wire.ENOTSUP]
// if the server does not support it.
func (c *Conn) Extents(ctx context.Context, off, length uint64) ([]Extent, error) {
	if !c.params.allocation {
		return nil, wire.ENOTSUP
	}
	var out []Extent
	for length > 0 {
		r := wire.Request{Command: wire.CmdBlockStatus, Offset: off, Length: uint32(min(length, zeroMax))}
		k := &call{request: r}
		if err := c.do(ctx, k, nil); err != nil {
			return nil, err
		}
		for _, e := range k.extents {
			off += e.Length
			length -= e.Length
			if n := len(out); n > 0 && out[n-1].Hole == e.Hole && out[n-1].Zero == e.Zero {
				out[n-1].Length += e.Length
			} else {
				out = append(out, e)
			}
		}
	}
	return out, nil
}

func (c *Conn) rangeCommand(ctx context.Context, cmd wire.Command, flags uint16, off, length uint64) error {
	return c.eachPiece(length, zeroMax, func(at, n uint64) error {
		r := wire.Request{Command: cmd, Flags: flags, Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r}, nil)
	})
}

func (c *Conn) fua(wanted bool) uint16 {
	if wanted {
		return wire.CmdFlagFUA
	}
	return 0
}

// eachPiece calls f for consecutive parts of a range, of at most largest bytes each. An empty range is one empty part.
func (c *Conn) eachPiece(length, largest uint64, f func(at, n uint64) error) error {
	for at := uint64(0); ; {
		n := min(length-at, largest)
		if err := f(at, n); err != nil {
			return err
		}
		if at += n; at >= length {
			return nil
		}
	}
}
