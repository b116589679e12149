package follow

import (
	"errors"
	"fmt"
	"time"

	"tidemark/internal/base/diskspace"
)

// fillDisk is the disk on which a copy is filled. [*bus.Bus] implements it.
type fillDisk interface {
	Room(u diskspace.Use) error
	FitsBackground(bytes uint64) error
}

// SpaceGuard handles a first sync or resync that does not fit on the disk. Copying stops above the reserve, and resumes
// when there is space. If writers run out of space meanwhile, the unfinished copy is dropped, and starts again only
// when the disk has space for more than was dropped. It is not safe for concurrent use.
type SpaceGuard struct {
	shortSince time.Time // since when writers lack space; zero if they have some
	dropped    uint64    // size of the dropped copy, until that much space is free
}

// Check returns nil if copying may continue, [bus.ErrFull] if it has to wait, and [ErrStartOver] if the copy has to be
// dropped because writers have lacked space for timeout. used returns the copy's size.
func (g *SpaceGuard) Check(disk fillDisk, used func() uint64, timeout time.Duration, now time.Time) error {
	err := disk.FitsBackground(g.dropped)
	if err == nil {
		*g = SpaceGuard{}
		return nil
	}
	var full *diskspace.FullError
	if !errors.As(err, &full) || full.Says != "" || disk.Room(diskspace.Data) == nil { // dropping helps only if bytes are short
		g.shortSince = time.Time{}
		return err
	}
	if g.shortSince.IsZero() {
		g.shortSince = now
	}
	if now.Sub(g.shortSince) < timeout {
		return err
	}
	bytes := used()
	if bytes == 0 {
		return err
	}
	*g = SpaceGuard{dropped: bytes}
	return fmt.Errorf("%w, and writers need the space: %w", full, ErrStartOver)
}
