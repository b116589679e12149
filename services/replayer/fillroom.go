package replayer

import (
	"errors"
	"fmt"
	"time"

	"tidemark/internal/base/diskspace"
)

// fillDisk is the disk that a copy is filled on: a [*bus.Bus].
type fillDisk interface {
	Room(u diskspace.Use) error
	FitsBackground(bytes uint64) error
}

// fillRoom decides what becomes of a first sync or a resync that does not fit. It stops above the reserve and keeps
// what it has copied, to go on when there is room. If writers run out of room meanwhile, the unfinished copy is
// dropped, and begins again only when the disk has room for more than that. One goroutine at a time uses it.
type fillRoom struct {
	crowded time.Time // since when writers have no room; zero: they have
	dropped uint64    // bytes that the copy had when it was dropped, until there is room for them
}

// check returns nil if filling may go on, [bus.ErrFull] if it has to wait, and errStartOver if the copy has to be
// dropped. held returns how many bytes that has.
func (f *fillRoom) check(disk fillDisk, held func() uint64, patience time.Duration, now time.Time) error {
	err := disk.FitsBackground(f.dropped)
	if err == nil {
		*f = fillRoom{}
		return nil
	}
	var full *diskspace.FullError
	if !errors.As(err, &full) || full.Says != "" || disk.Room(diskspace.Data) == nil { // dropping frees only bytes
		f.crowded = time.Time{}
		return err
	}
	if f.crowded.IsZero() {
		f.crowded = now
	}
	if now.Sub(f.crowded) < patience {
		return err
	}
	bytes := held()
	if bytes == 0 {
		return err
	}
	*f = fillRoom{dropped: bytes}
	return fmt.Errorf("%w, and writers need the room: %w", full, errStartOver)
}
