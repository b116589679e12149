package repair

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// rangesMax bounds the damaged ranges in a status.
	rangesMax = 64
	// The first repair is announced at once. Those that follow are collected for announceIntervalMin, which doubles up to
	// announceIntervalMax while they go on.
	announceIntervalMin = time.Second
	announceIntervalMax = 30 * time.Second
	// announcedMax bounds the events of one interval. The last one sums up the rest.
	announcedMax = 32
)

// Emit emits a lifecycle event about an image. note is set for [events.BlocksRepaired].
type Emit func(image string, what events.Lifecycle, detail string, note *events.RepairNote)

// Repaired describes blocks that were repaired.
type Repaired struct {
	Image          string // IMAGE or IMAGE@SNAPSHOT
	Offset, Length uint64 // bytes, of a range that contains them
	Blocks         uint64
	Source         string // as in [Source].Name
}

// collect adds a repair to the list of repairs that wait to be announced in events, and returns the list. It merges the
// repairs of one image from one source. Once the list is full, its last element only sums up the blocks of all further
// repairs.
func collect(waiting []Repaired, r Repaired) []Repaired {
	i := slices.IndexFunc(waiting, func(w Repaired) bool { return w.Image == r.Image && w.Source == r.Source })
	switch {
	case i >= 0:
		w := &waiting[i]
		end := max(w.Offset+w.Length, r.Offset+r.Length)
		w.Offset = min(w.Offset, r.Offset)
		w.Length = end - w.Offset
		w.Blocks += r.Blocks
	case len(waiting) < announcedMax:
		waiting = append(waiting, r)
	default:
		waiting[announcedMax-1] = Repaired{Blocks: waiting[announcedMax-1].Blocks + r.Blocks}
	}
	return waiting
}

// String describes the repair for the log and for its event.
func (r Repaired) String() string {
	blocks := fmt.Sprint(r.Blocks, " blocks")
	if r.Blocks == 1 {
		blocks = "1 block"
	}
	if r.Source == "" { // r only sums up the repairs that did not fit into the list: see collect
		return blocks + " of further images repaired"
	}
	return fmt.Sprintf("%s of %s repaired from %s, within %s at %d",
		blocks, cmp.Or(r.Image, "a removed image"), r.Source, quantity.Size(r.Length), r.Offset)
}

// announcer turns repairs into events, so that a burst takes only a few.
type announcer struct {
	log  *slog.Logger
	emit Emit

	mu       sync.Mutex
	waiting  []Repaired
	interval wait.Backoff
	timer    *time.Timer // nil unless repairs are being collected
}

// add announces a repair at once if it is the first for a while, and otherwise at the end of the interval.
func (a *announcer) add(r Repaired) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting = collect(a.waiting, r)
	if a.timer == nil {
		a.interval = wait.Backoff{First: announceIntervalMin, Max: announceIntervalMax}
		a.announce()
		a.timer = time.AfterFunc(a.interval.Next(), a.endInterval)
	}
}

func (a *announcer) endInterval() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.waiting) == 0 {
		a.timer = nil
		return
	}
	a.announce()
	a.timer.Reset(a.interval.Next())
}

// flush announces the waiting repairs ahead of time.
func (a *announcer) flush() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.announce()
}

// announce emits the events of the waiting repairs. The caller holds mu.
func (a *announcer) announce() {
	for _, r := range a.waiting {
		a.log.Warn("damaged blocks were repaired",
			"image", r.Image, "offset", r.Offset, "length", r.Length, "blocks", r.Blocks, "source", r.Source)
		note := &events.RepairNote{Blocks: r.Blocks, Offset: r.Offset, Length: r.Length, Source: r.Source}
		a.emit(r.Image, events.BlocksRepaired, r.String(), note)
	}
	a.waiting = nil
}

// reportUnreadable logs and emits an event for each image that has become unreadable in part, or fully readable again.
// ranges are the currently unreadable ranges, at most rangesMax of them. It returns the names of the images that count
// as unreadable, which the caller passes as before in the next call.
func (a *announcer) reportUnreadable(before map[string]bool, ranges []api.Unreadable) (now map[string]bool) {
	now = map[string]bool{}
	for _, u := range ranges {
		if !now[u.Image] && !before[u.Image] {
			a.log.Error("an image cannot be read", "image", u.Image, "offset", u.Offset, "length", u.Length, "cause", u.Cause)
			a.emit(u.Image, events.ReadFailed, fmt.Sprintf("%s at %d: %s", quantity.Size(u.Length), u.Offset, u.Cause), nil)
		}
		now[u.Image] = true
	}
	for image := range before {
		switch {
		case now[image]:
		case len(ranges) == rangesMax: // its ranges may be among the omitted ones
			now[image] = true
		default:
			a.log.Info("an image can be read again", "image", image)
			a.emit(image, events.ReadRestored, "", nil)
		}
	}
	return now
}

// describe returns the first ranges of some damage, with the images and snapshots that show them.
func describe(in *store.Integrity, damage []store.Damage) (ranges []api.Unreadable) {
	if len(damage) == 0 {
		return nil
	}
	for _, r := range in.Describe(damage, rangesMax) {
		ranges = append(ranges, api.Unreadable{
			Image: r.Image, Offset: r.Offset, Length: r.Length, Cause: r.Cause, NotInImage: !r.Live,
			Snapshots: r.Snapshots, Clones: r.Clones, More: r.More, RestorePoints: r.RestorePoints, Trash: r.Trash,
		})
	}
	return ranges
}
