package guest

import (
	"context"
	"slices"
	"time"

	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/status/condition"
)

// reloadGapMax is longer than a reload that goes on leaves its guest off, between the save and the restore.
const reloadGapMax = 10 * time.Second

// reloadWatch is the duty that reports the guests which an interrupted reload, rollback or move has left off. It starts none: only an
// operator knows why the command has ended.
type reloadWatch struct {
	files localFiles
	now   func() time.Time
	since map[string]time.Time // of those that are off, by UUID
}

// round is a [duty]. It reports the guests whose reload (a save and restore of their memory), rollback or move seems to be stuck: they
// have its note file, and have been off for longer than [reloadGapMax].
func (w *reloadWatch) round(ctx context.Context, _ Host, domains []watched) (all []Trouble) {
	since := map[string]time.Time{}
	names, _ := w.files.List(ctx, permitFolder) // the census reports a failure
	for _, d := range domains {
		if d.state != hypervisor.Stopped {
			continue
		}
		kind := condition.GuestReloadUnfinished
		if isLeftOff(names, d.UUID) {
			kind = condition.GuestLeftOff
		} else if !slices.Contains(names, d.UUID+"-"+reloadNote) {
			continue
		}
		began, known := w.since[d.UUID]
		if !known {
			began = w.now()
		}
		since[d.UUID] = began
		if w.now().Sub(began) > reloadGapMax {
			all = append(all, d.trouble(kind, ""))
		}
	}
	w.since = since
	return all
}
