package diskspace

import (
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// lookAge is how long one look at the disks is good for; what was written since is counted.
const lookAge = 100 * time.Millisecond

// ErrFull is matched by [*FullError].
var ErrFull = errors.New("the disk is full")

// FullError says what has no room for a use.
type FullError struct {
	Where string // for a person, as "the disk of /data"
	// Free, Underway and Kept are in bytes: what is free, how much of that was promised to what
	// is to be written, and how much is to stay free.
	Free, Underway, Kept uint64
	// Says is said, behind its name, of a place of which the bytes are not known or not what has run out. Kept is
	// then how many bytes of history would have to go.
	Says string
}

// Error implements error.
func (e *FullError) Error() string {
	if e.Says != "" {
		return e.Where + " " + e.Says
	}
	promised := ""
	if e.Underway>>20 > 0 {
		promised = fmt.Sprintf(", %d MiB are needed for what is under way", e.Underway>>20)
	}
	return fmt.Sprintf("%s is full: %d MiB are free%s, and %d MiB are kept free", e.Where, e.Free>>20, promised, e.Kept>>20)
}

// Is matches [ErrFull].
func (e *FullError) Is(target error) bool { return target == ErrFull }

// FullDisk says which disk an error is about, and how full that is; empty for any other error.
func FullDisk(err error) string {
	if full := (*FullError)(nil); errors.As(err, &full) {
		return full.Error()
	}
	return ""
}

// Named returns an error about files in a folder. If the system says in it that their disk had no
// room, it names the disk as a [*FullError] does: something else may fill a disk faster than
// anybody looks.
func Named(err error, folder string) error {
	full := &FullError{Where: "the disk of " + folder, Says: "is full"}
	switch {
	case err == nil, FullDisk(err) != "":
		return err
	case errors.Is(err, syscall.EDQUOT):
		full.Says += ": a quota is used up"
	case errors.Is(err, syscall.EFBIG) && fileSizeLimit() != noLimit:
		full.Says = "cannot be written beyond the file size limit of the process"
	case !errors.Is(err, syscall.ENOSPC):
		return err
	case noInodeFree(folder):
		full.Says += ": no inode is free"
	}
	return fmt.Errorf("%w: %w", full, err)
}

// Disks are the file systems that a process writes to, and what else keeps its data. Nil has
// room for everything.
type Disks struct {
	places []place
	now    func() time.Time

	// underway is the sum of all accounts, and written what was written since the last look.
	underway, written atomic.Int64

	mu     sync.Mutex
	looked time.Time
	limits [][]Limit // as of then, in the order of places
	err    error
}

// place is where data are kept.
type place struct {
	where  string // for a person
	log    bool   // journals, and what the site knows of itself
	images bool
	look   func() ([]Limit, error)
}

// Watch returns the disks that folders with images and logs lie on. A folder that is not there yet
// lies where the first one above it does that is.
func Watch(folders ...string) *Disks {
	d := &Disks{now: time.Now}
	for _, folder := range folders {
		d.places = append(d.places, place{"the disk of " + folder, true, true, newFolderLimits(folder, false).look})
	}
	return d
}

// WatchBy is [Watch] with a function that returns the free and the total bytes of the disk
// that a folder lies on.
func WatchBy(free func(folder string) (free, total uint64, err error), folders ...string) *Disks {
	d := Watch(folders...)
	for i, folder := range folders {
		d.places[i].look = func() ([]Limit, error) {
			free, total, err := free(folder)
			return []Limit{{Unit: Bytes, Free: free, Total: total}}, err
		}
	}
	return d
}

// AddImages adds the disk of the folder that has all images and no log, before the disks are used.
func (d *Disks) AddImages(folder string) {
	for i := range d.places {
		d.places[i].images = false
	}
	d.places = append(d.places, place{"the disk of " + folder, false, true, newFolderLimits(folder, true).look})
}

// AddLog adds a place where logs lie, before the disks are used: its name for a person, and what
// returns its limits, without waiting for long.
func (d *Disks) AddLog(where string, look func() ([]Limit, error)) {
	d.places = append(d.places, place{where, true, false, look})
}

// Limits returns what can run out on the disk that a folder with logs lies on; nothing if that is not known.
func Limits(folder string) []Limit {
	limits, _ := newFolderLimits(folder, false).look()
	return limits
}

// Check returns a [*FullError] if nothing more may be written for a use. One who wants room
// has it in his [Account] already.
func (d *Disks) Check(u Use) error { return d.check(u, anywhere, 0) }

// CheckLog is Check for what is written to a log and to no image.
func (d *Disks) CheckLog(u Use) error { return d.check(u, withLogs, 0) }

// Fits returns a [*FullError] if there would be no room for data where logs are, once so many bytes more
// are in them.
func (d *Disks) Fits(bytes uint64) error { return d.check(Data, withLogs, bytes) }

// FitsBackground returns a [*FullError] unless [Background] work may add so many bytes to images. The work
// reports what it writes by [Disks.Wrote].
func (d *Disks) FitsBackground(bytes uint64) error { return d.check(Background, withImages, bytes) }

func anywhere(place) bool     { return true }
func withLogs(p place) bool   { return p.log }
func withImages(p place) bool { return p.images }

func (d *Disks) check(u Use, at func(place) bool, more uint64) error {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.look()
	if d.err != nil {
		return d.err
	}
	since := d.load()
	since.underway += more
	for i, limits := range d.limits {
		for _, l := range limits {
			if at(d.places[i]) && !l.admits(u, since) {
				return l.refusal(d.places[i].where, u, since)
			}
		}
	}
	return nil
}

// Spare returns how many bytes [History] could still take on the disk that has least for it;
// [math.MaxUint64] if nothing is known of any.
func (d *Disks) Spare() uint64 { return d.spare(History, anywhere) }

// SpareBackground is Spare for what [Background] work adds to images.
func (d *Disks) SpareBackground() uint64 { return d.spare(Background, withImages) }

func (d *Disks) spare(u Use, at func(place) bool) uint64 {
	spare := uint64(math.MaxUint64)
	if d == nil {
		return spare
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.look()
	for i, limits := range d.limits {
		for _, l := range limits {
			if bytes, ok := l.spare(u, d.load()); ok && at(d.places[i]) {
				spare = min(spare, bytes)
			}
		}
	}
	return spare
}

func (d *Disks) load() load {
	return load{written: uint64(max(d.written.Load(), 0)), underway: uint64(max(d.underway.Load(), 0))}
}

// Wrote counts bytes that were written: the next look shows them.
func (d *Disks) Wrote(bytes int) {
	if d != nil {
		d.written.Add(int64(bytes))
	}
}

// Freed says that room was made, so that nobody makes it once more: the last look is void.
func (d *Disks) Freed() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.looked = time.Time{}
}

// look asks the file systems when the last look is too old. It is called under the lock.
func (d *Disks) look() {
	now := d.now()
	if now.Sub(d.looked) < lookAge {
		return
	}
	// What is written meanwhile is counted twice, rather than not at all.
	before := d.written.Load()
	d.looked, d.limits, d.err = now, d.limits[:0], nil
	for _, p := range d.places {
		limits, err := p.look()
		if err != nil {
			d.err = fmt.Errorf("look at %s: %w", p.where, err)
			return
		}
		d.limits = append(d.limits, limits)
	}
	d.written.Add(-before)
}

// Account is what one directory has under way to the disks of a process. Nil is one that
// nobody looks at. It is used by one goroutine at a time.
type Account struct {
	disks *Disks
	bytes int64
}

// Account returns an empty account; of nil disks, nil.
func (d *Disks) Account() *Account {
	if d == nil {
		return nil
	}
	return &Account{disks: d}
}

// Set says how many bytes are under way now.
func (a *Account) Set(bytes int64) {
	if a == nil || bytes == a.bytes {
		return
	}
	a.disks.underway.Add(bytes - a.bytes)
	a.bytes = bytes
}

// Wrote says that bytes were written of what is under way.
func (a *Account) Wrote(bytes int) {
	if a != nil {
		a.disks.Wrote(bytes)
	}
}
