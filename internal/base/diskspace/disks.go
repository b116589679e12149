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

// refreshInterval is how long a measurement of the disks is used. The bytes written since then are subtracted from it.
const refreshInterval = 100 * time.Millisecond

// ErrFull is matched by [*FullError].
var ErrFull = errors.New("the disk is full")

// FullError describes the disk or other storage that has no space for a class of writes.
type FullError struct {
	Where string // for users, such as "the disk of /data"
	// Free, InFlight and Reserved are the bytes that are free, the part of them that admitted writes will need, and the
	// bytes that must stay free.
	Free, InFlight, Reserved uint64
	// Problem, if set, follows Where in the message. It is used if the bytes are unknown or another limit was reached.
	// Reserved is then how many bytes of history would have to be dropped.
	Problem string
}

// Error implements error.
func (e *FullError) Error() string {
	if e.Problem != "" {
		return e.Where + " " + e.Problem
	}
	promised := ""
	if e.InFlight>>20 > 0 {
		promised = fmt.Sprintf(", %d MiB are needed for what is under way", e.InFlight>>20)
	}
	return fmt.Sprintf("%s is full: %d MiB are free%s, and %d MiB are kept free", e.Where, e.Free>>20, promised, e.Reserved>>20)
}

// Is matches [ErrFull].
func (e *FullError) Is(target error) bool { return target == ErrFull }

// FullDisk returns the message of the [*FullError] in err's chain, or "" if there is none.
func FullDisk(err error) string {
	if full, ok := errors.AsType[*FullError](err); ok {
		return full.Error()
	}
	return ""
}

// WrapFull wraps an out-of-space error of the system, about files in a folder, in a [*FullError] that names the disk.
// Other errors are returned unchanged. Out-of-space errors occur although free space is measured, because another
// program can fill a disk between two measurements.
func WrapFull(err error, folder string) error {
	full := &FullError{Where: "the disk of " + folder, Problem: "is full"}
	switch {
	case err == nil, FullDisk(err) != "":
		return err
	case errors.Is(err, syscall.EDQUOT):
		full.Problem += ": a quota is used up"
	case errors.Is(err, syscall.EFBIG) && fileSizeLimit() != noLimit:
		full.Problem = "cannot be written beyond the file size limit of the process"
	case !errors.Is(err, syscall.ENOSPC):
		return err
	case noInodeFree(folder):
		full.Problem += ": no inode is free"
	}
	return fmt.Errorf("%w: %w", full, err)
}

// Disks tracks the free space of the file systems and other storage that a process writes to. A nil *Disks has
// unlimited space. In its methods, a log is a JetStream stream: a journal or a control stream.
type Disks struct {
	locations []location
	now       func() time.Time

	// inFlight is the sum of all accounts, and written the bytes written since the last refresh.
	inFlight, written atomic.Int64

	mu        sync.Mutex
	refreshed time.Time
	limits    [][]Limit // as of the last refresh, in the order of locations
	err       error

	gaugeOnce sync.Once
	gauge     *Gauge
}

// location is a disk, or other storage such as a NATS server's.
type location struct {
	where   string // for users
	folder  string // empty for the storage of another process
	log     bool   // it holds journals and the site's control streams
	images  bool
	measure func() ([]Limit, error)
}

// Watch returns a [Disks] for folders that hold both images and logs. For a folder that does not exist yet, it uses the
// nearest existing ancestor.
func Watch(folders ...string) *Disks {
	d := &Disks{now: time.Now}
	for _, folder := range folders {
		d.locations = append(d.locations, location{
			where:   "the disk of " + folder,
			folder:  folder,
			log:     true,
			images:  true,
			measure: newFolderLimits(folder, false).measure,
		})
	}
	return d
}

// WatchBy is [Watch] with a function that returns the free and the total bytes of a folder's disk.
func WatchBy(free func(folder string) (free, total uint64, err error), folders ...string) *Disks {
	d := Watch(folders...)
	for i, folder := range folders {
		d.locations[i].measure = func() ([]Limit, error) {
			free, total, err := free(folder)
			return []Limit{{Unit: Bytes, Free: free, Total: total}}, err
		}
	}
	return d
}

// AddImages adds the disk of a folder that holds all images and no logs. The locations added before then no longer
// count as holding images. It must be called before d is used.
func (d *Disks) AddImages(folder string) {
	for i := range d.locations {
		d.locations[i].images = false
	}
	d.locations = append(d.locations, location{
		where:   "the disk of " + folder,
		folder:  folder,
		images:  true,
		measure: newFolderLimits(folder, true).measure,
	})
}

// AddLog adds storage that holds only logs, with its name for users and a function that returns its limits quickly. It
// must be called before d is used.
func (d *Disks) AddLog(where string, measure func() ([]Limit, error)) {
	d.locations = append(d.locations, location{where: where, log: true, measure: measure})
}

// Limits returns the limits of the disk of a folder with logs, or nil if they are unknown.
func Limits(folder string) []Limit {
	limits, _ := newFolderLimits(folder, false).measure()
	return limits
}

// Check returns a [*FullError] if nothing more may be written for a use. The caller must already have added the space
// that it needs to its [Account].
func (d *Disks) Check(u Use) error { return d.check(u, anywhere, 0) }

// CheckLog is Check for data that is written only to a log.
func (d *Disks) CheckLog(u Use) error { return d.check(u, withLogs, 0) }

// Fits returns a [*FullError] if the storage that holds the journals would refuse ordinary writes ([Data]) after it has
// taken the given number of further bytes.
func (d *Disks) Fits(bytes uint64) error { return d.check(Data, withLogs, bytes) }

// FitsBackground returns a [*FullError] unless [Background] work may add that many bytes to images. The work reports
// its writes with [Disks.Wrote].
func (d *Disks) FitsBackground(bytes uint64) error { return d.check(Background, withImages, bytes) }

func anywhere(location) bool     { return true }
func withLogs(p location) bool   { return p.log }
func withImages(p location) bool { return p.images }

// check returns a [*FullError] if a disk has too little free space for writes of the class u. It considers only the
// disks that the function at selects. The bytes in flight, which are admitted but not written yet, count as used. So
// does the parameter more, the number of bytes that the caller plans to write. If the disks could not be measured,
// check returns that error. A nil d has unlimited space.
func (d *Disks) check(u Use, at func(location) bool, more uint64) error {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refresh()
	if d.err != nil {
		return d.err
	}
	current := d.load()
	current.inFlight += more
	for i, limits := range d.limits {
		for _, l := range limits {
			if at(d.locations[i]) && !l.admits(u, current) {
				return l.refusal(d.locations[i].where, u, current)
			}
		}
	}
	return nil
}

// Spare returns how many more bytes [History] may take on the fullest disk, or [math.MaxUint64] if no limit is known.
func (d *Disks) Spare() uint64 { return d.spare(History, anywhere) }

// SpareBackground is Spare for the bytes that [Background] work adds to images.
func (d *Disks) SpareBackground() uint64 { return d.spare(Background, withImages) }

// spare returns how many more bytes the writes of the class u may take on the fullest of the disks for which at returns
// true. It returns [math.MaxUint64] if no limit is known.
func (d *Disks) spare(u Use, at func(location) bool) uint64 {
	spare := uint64(math.MaxUint64)
	if d == nil {
		return spare
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refresh()
	for i, limits := range d.limits {
		for _, l := range limits {
			if bytes, ok := l.spare(u, d.load()); ok && at(d.locations[i]) {
				spare = min(spare, bytes)
			}
		}
	}
	return spare
}

func (d *Disks) load() load {
	return load{written: uint64(max(d.written.Load(), 0)), inFlight: uint64(max(d.inFlight.Load(), 0))}
}

// Wrote counts written bytes as used until the next measurement includes them.
func (d *Disks) Wrote(bytes int) {
	if d != nil {
		d.written.Add(int64(bytes))
	}
}

// Freed is called after disk space was freed. It makes the next check measure the disks again. Otherwise a caller could
// still see a full disk in the old measurement, and delete more than necessary.
func (d *Disks) Freed() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refreshed = time.Time{}
}

// refresh measures the free space of the disks again if the last measurement is too old. d.written counts the bytes
// that were written since the last measurement, so refresh subtracts the bytes that the new measurement includes. The
// caller holds d.mu.
func (d *Disks) refresh() {
	now := d.now()
	if now.Sub(d.refreshed) < refreshInterval {
		return
	}
	// Bytes that are written during the measurement may be counted twice, which is safer than not at all.
	before := d.written.Load()
	d.refreshed = now
	d.limits = d.limits[:0]
	d.err = nil
	for _, p := range d.locations {
		limits, err := p.measure()
		if err != nil {
			d.err = fmt.Errorf("measure %s: %w", p.where, err)
			return
		}
		d.limits = append(d.limits, limits)
	}
	d.written.Add(-before)
}

// Account holds the bytes that one directory has in flight to the disks of a process. A nil *Account ignores all calls.
// One goroutine at a time may use it.
type Account struct {
	disks *Disks
	bytes int64
}

// Account returns an empty account, or nil if d is nil.
func (d *Disks) Account() *Account {
	if d == nil {
		return nil
	}
	return &Account{disks: d}
}

// Set records how many bytes the account's directory has in flight: admitted for writing, but not written yet. It
// updates the total of all directories, which the checks of free space count as used.
func (a *Account) Set(bytes int64) {
	if a == nil || bytes == a.bytes {
		return
	}
	a.disks.inFlight.Add(bytes - a.bytes)
	a.bytes = bytes
}

// Wrote counts written bytes like [Disks.Wrote].
func (a *Account) Wrote(bytes int) {
	if a != nil {
		a.disks.Wrote(bytes)
	}
}
