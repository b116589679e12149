package diskspace

// Use is what room is wanted for.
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

// keeps returns how much a use leaves free.
func (u Use) keeps(reserve uint64) uint64 {
	switch u {
	case History: // more than a fast writer takes from one trim to the next
		return 3 * reserve
	case Background: // writers have half a reserve left while the work gives back what it took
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

// Store is a disk or a journal at one moment, in bytes.
type Store struct {
	Free    uint64
	Reserve uint64
	// Underway is what was let in and is still to be written.
	Underway uint64
}

// Admits reports whether something may be written for a use. What is on its way already, or
// is needed to get it there, does not wait for itself.
func (s Store) Admits(u Use) bool { return s.left(u) >= u.keeps(s.Reserve) }

func (s Store) left(u Use) uint64 {
	if u == Placed || u == Recovery {
		return s.Free
	}
	return s.Free - min(s.Underway, s.Free)
}

// Bounds of reserves.
const (
	diskReserveMin    = 48 << 20 // a trim may have 8 MiB written again, and metadata are written anew
	diskReserveMax    = 1 << 30
	diskPart          = 20
	diskPartMost      = 6 // of a disk that is so small that little else would be left
	journalReserveMax = 64 << 20
	journalPart       = 16
)

// DiskReserve returns the reserve of a disk of so many bytes: a twentieth, within bounds.
func DiskReserve(total uint64) uint64 {
	return min(max(total/diskPart, diskReserveMin), diskReserveMax, total/diskPartMost)
}

// JournalReserve returns the reserve of a journal of so many bytes: discards and removals are
// small, and there may be many.
func JournalReserve(limit uint64) uint64 { return min(limit/journalPart, journalReserveMax) }
