package frontlog

import (
	"context"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/stream/frontlog/ring"
)

// Mode selects what front logs are used for.
type Mode string

// The modes; each does all that the one before does.
const (
	Off     Mode = "off"
	Flushes Mode = "flushes"
	Answers Mode = "answers"
)

// ParseMode parses a mode from user input.
func ParseMode(text string) (Mode, error) {
	switch m := Mode(strings.ToLower(strings.TrimSpace(text))); m {
	case Off, Flushes, Answers:
		return m, nil
	}
	return "", fault.New(fault.Usage, "%q is none of %s, %s and %s", text, Off, Flushes, Answers)
}

// ringsMax bounds the rings of a process, and so their use of the disk and of the page cache: 1 GiB.
const ringsMax = 64

// Disks checks that there is space for a ring, and accounts for it: a [bus.Space].
type Disks interface {
	Fits(bytes uint64) error
	Wrote(bytes int)
}

// Site is the state that the front logs of a process share. Nil means that the process has no front logs.
type Site struct {
	mode  Mode
	rings *ring.Folder
	disks Disks
	slots *semaphore.Weighted

	// ctx ends at Stop, which leaves answered messages to the next start. Until then a ring may outlive its directory.
	ctx     context.Context //nolint:containedctx // it is the lifetime of goroutines that outlive any call
	stop    context.CancelFunc
	running sync.WaitGroup
}

// NewSite returns the shared state for front logs in the given folder; nil if mode is off or there is no folder.
func NewSite(mode Mode, rings *ring.Folder, disks Disks) *Site {
	if mode == Off || mode == "" || rings == nil {
		return nil
	}
	s := &Site{mode: mode, rings: rings, disks: disks, slots: semaphore.NewWeighted(ringsMax)}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// Within lowers the number of rings to a process's budget, before the first is made, and returns s.
func (s *Site) Within(b memory.Budget) *Site {
	if s != nil {
		s.slots = semaphore.NewWeighted(int64(memory.Cap(ringsMax, b.FrontLogs)))
	}
	return s
}

// Mode returns what front logs are used for.
func (s *Site) Mode() Mode {
	if s == nil {
		return Off
	}
	return s.mode
}

// Stop leaves the rings that are not closed yet to the next start. All writers must have ended.
func (s *Site) Stop() {
	if s != nil {
		s.stop()
		s.running.Wait()
	}
}

// reserve takes one of the ringsMax slots, until release, and reports whether one was free.
func (s *Site) reserve() bool {
	if !s.slots.TryAcquire(1) {
		return false
	}
	s.running.Add(1)
	return true
}

func (s *Site) release() {
	s.slots.Release(1)
	s.running.Done()
}

// takeSpace reports whether the disk can easily spare the space for a new ring file, which may take at most a sixteenth
// of the space left for data. If so, it counts the file as written.
func (s *Site) takeSpace() bool {
	const timesOver = 16
	if s.disks.Fits(timesOver*ring.Bytes) != nil {
		return false
	}
	s.disks.Wrote(ring.Bytes)
	return true
}
