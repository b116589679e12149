package diskspace

import "fmt"

// Use is a class of writes. It determines how much of the reserve they may use.
type Use uint8

// The uses, from the one that is refused first to the one that is refused last; see the
// package comment.
const (
	History Use = iota
	Background
	DataAfterRefusal
	Data
	Release
	Admitted
	Recovery
)

// freeMin returns how much space must be free for writes of the class u to be admitted. reserve is the space that
// ordinary writes ([Data]) must leave free. Less important classes must leave more. The classes that free space or
// complete earlier writes may use a part of the reserve.
func (u Use) freeMin(reserve uint64) uint64 {
	switch u {
	case History: // history gives way early, because a fast writer uses up space between two trims
		return 3 * reserve
	case Background: // when a job is refused, ordinary writes can still use half a reserve while it frees its space
		return reserve + reserve/2
	case DataAfterRefusal:
		return reserve + reserve/8
	case Release:
		return reserve / 2
	case Admitted:
		return reserve / 4
	case Recovery:
		return reserve / 8
	default:
		return reserve
	}
}

// Store is the space of a disk or a journal at one time, in bytes. It is unrelated to a copy's store.
type Store struct {
	Free    uint64
	Reserve uint64
	// InFlight is the bytes in flight: admitted, but not written yet.
	InFlight uint64
}

// Admits reports whether enough space is free for writes of the class u. The bytes in flight count as used, except for
// the classes [Admitted] and [Recovery]. Writes of those classes are the bytes in flight themselves, or are needed to
// complete them, so they would otherwise wait for themselves.
func (s Store) Admits(u Use) bool { return s.available(u) >= u.freeMin(s.Reserve) }

// available returns the free bytes that writes of the class u can count on. The bytes in flight, which are admitted but
// not written yet, are subtracted, except for the two classes that complete those writes.
func (s Store) available(u Use) uint64 {
	if u == Admitted || u == Recovery {
		return s.Free
	}
	return s.Free - min(s.InFlight, s.Free)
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

// Unit is the quantity that a [Limit] counts.
type Unit string

// The units of limits.
const (
	Bytes  Unit = "bytes"
	Inodes Unit = "inodes"
	// FileSize is the size that one file may have: Free is the limit, and Total the size that is needed.
	FileSize Unit = "file_size"
)

// Limit is one resource that can run out on a disk. As JSON it reports the disk of a NATS server to other processes.
type Limit struct {
	Unit Unit `json:"unit"`
	// Quota names the owner of a quota, such as "user 998". It is empty for a limit of the file system itself.
	Quota string `json:"quota,omitempty"`
	Free  uint64 `json:"free"`
	Total uint64 `json:"total"`
}

const (
	// A new directory takes about 20 inodes, and the first write to an image after a snapshot four until the next checkpoint.
	inodeReserveMin = 256
	inodeReserveMax = 4096
	// inodeBytes is how much history one inode holds: a block file of a journal.
	inodeBytes = 8 << 20
	// FileSizeMin is the smallest file size limit that the block files of journals and front logs fit under.
	FileSizeMin = 16 << 20
)

// InodeReserve returns the reserve of a disk with total inodes: a twentieth, within bounds.
func InodeReserve(total uint64) uint64 {
	return min(max(total/diskDivisor, inodeReserveMin), inodeReserveMax, total/smallDiskDivisor)
}

// load is the bytes that a process has written since the last measurement, and those that it has in flight.
type load struct{ written, inFlight uint64 }

// store returns the free space and the reserve under this limit, in the limit's unit. since has the bytes that the
// process has written since the limit was measured, which store subtracts, and the bytes that are admitted but not
// written yet. Neither affects a limit of inodes.
func (l Limit) store(since load) Store {
	if l.Unit == Inodes {
		return Store{Free: l.Free, Reserve: InodeReserve(l.Total)}
	}
	return Store{Free: l.Free - min(l.Free, since.written), Reserve: DiskReserve(l.Total), InFlight: since.inFlight}
}

// admits reports whether this limit of a disk leaves enough space for writes of the class u. since has the bytes that
// the measurement of the limit does not include yet. A limit in a unit that only a later release knows admits
// everything.
func (l Limit) admits(u Use, since load) bool {
	switch l.Unit {
	case Bytes, Inodes:
		return l.store(since).Admits(u)
	case FileSize:
		// Free is the process's file size limit, and Total the size that the files need. If the limit is at least
		// FileSizeMin, the journals fit and only an image's file is too large. The classes [Admitted] and [Recovery]
		// may then still write, so that a directory can open.
		return l.Free >= l.Total || (u >= Admitted && l.Free >= FileSizeMin)
	}
	return true
}

// spare returns how many more bytes the writes of the class u may take under this limit of a disk. since has the bytes
// that the measurement of the limit does not include yet. ok is false if the limit cannot be expressed in bytes. Free
// inodes can be converted to bytes only for retained history, whose files have a known size, inodeBytes.
func (l Limit) spare(u Use, since load) (bytes uint64, ok bool) {
	s := l.store(since)
	switch {
	case l.Total == 0: // its size is not known
		return 0, false
	case !l.admits(u, since):
		return 0, true
	case l.Unit == Bytes:
		return s.available(u) - u.freeMin(s.Reserve), true
	case l.Unit == Inodes && u == History:
		inodes := min(s.Free-u.freeMin(s.Reserve), 1<<38) // bounded, so that the product cannot overflow
		return inodes * inodeBytes, true
	}
	return 0, false
}

// refusal returns the error that tells a user why this limit admits no writes of the class u. where names the disk.
// since has the bytes that the measurement of the limit does not include yet.
func (l Limit) refusal(where string, u Use, since load) *FullError {
	if l.Quota != "" {
		where = "the quota of " + l.Quota + " on " + where
	}
	s := l.store(since)
	kept := u.freeMin(s.Reserve)
	switch l.Unit {
	case Inodes:
		return &FullError{
			Where:    where,
			Problem:  fmt.Sprintf("is full: %d inodes are free, and %d are kept free", s.Free, kept),
			Reserved: (kept - s.Free) * inodeBytes, // the bytes of history whose removal would free the missing inodes
		}
	case FileSize:
		return &FullError{Where: where, Problem: fmt.Sprintf(
			"cannot be written: the file size limit of the process is %d bytes, and files there need %d; raise it with prlimit --fsize",
			l.Free, l.Total)}
	case Bytes:
	}
	return &FullError{Where: where, Free: s.Free, InFlight: s.Free - s.available(u), Reserved: kept}
}
