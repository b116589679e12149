package diskspace

// Use is a class of writes. It determines how much of the reserve they may use.
type Use uint8

// The uses, from the one that is refused first to the one that is refused last; see the
// package comment.
const (
	History Use = iota
	Background
	Again
	Data
	Release
	Placed
	Recovery
)

// freeMin returns how much a use must leave free.
func (u Use) freeMin(reserve uint64) uint64 {
	switch u {
	case History: // more than a fast writer consumes between two trims
		return 3 * reserve
	case Background: // writers have half a reserve left while the work frees its space again
		return reserve + reserve/2
	case Again:
		return reserve + reserve/8
	case Release:
		return reserve / 2
	case Placed:
		return reserve / 4
	case Recovery:
		return reserve / 8
	default:
		return reserve
	}
}

// Store is the state of a disk or a journal at one time, in bytes.
type Store struct {
	Free    uint64
	Reserve uint64
	// Underway is the bytes in flight: admitted, but not written yet.
	Underway uint64
}

// Admits reports whether a use may write. [Placed] and [Recovery] ignore the bytes in flight: they are those bytes, or
// are needed to complete them, and must not wait for themselves.
func (s Store) Admits(u Use) bool { return s.available(u) >= u.freeMin(s.Reserve) }

func (s Store) available(u Use) uint64 {
	if u == Placed || u == Recovery {
		return s.Free
	}
	return s.Free - min(s.Underway, s.Free)
}

// Bounds of reserves.
const (
	diskReserveMin    = 48 << 20 // a trim may rewrite 8 MiB, and metadata is rewritten too
	diskReserveMax    = 1 << 30
	diskDivisor       = 20
	smallDiskDivisor  = 6 // the reserve of a very small disk is at most a sixth of it
	journalReserveMax = 64 << 20
	journalDivisor    = 16
)

// DiskReserve returns the reserve of a disk of total bytes: a twentieth, within bounds.
func DiskReserve(total uint64) uint64 {
	return min(max(total/diskDivisor, diskReserveMin), diskReserveMax, total/smallDiskDivisor)
}

// JournalReserve returns the reserve of a journal of limit bytes. It is for discards and removals, which are small but
// may be many.
func JournalReserve(limit uint64) uint64 { return min(limit/journalDivisor, journalReserveMax) }
