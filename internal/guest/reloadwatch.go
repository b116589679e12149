package guest

import (
	"context"
	"time"

	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/status/condition"
)

// reloadGapMax is longer than a reload that goes on leaves its guest off, between the save and the restore.
const reloadGapMax = 10 * time.Second

// reloadWatch is the duty that reports the guests which an interrupted reload has left off. It restores none: only an
// operator knows why the reload has ended.
type reloadWatch struct {
	files localFiles
	now   func() time.Time
	since map[string]time.Time // of those that are off, by UUID
}

// round is a [duty]. It reports the guests whose reload (a save and restore of their memory) seems to be stuck: they
// have the reload's note file, and have been off for longer than [reloadGapMax].
func (w *reloadWatch) round(_ context.Context, _ Host, domains []watched) (all []Trouble) {
	since := map[string]time.Time{}
	for _, d := range domains {
		if d.state != hypervisor.Stopped {
			continue
		}
		note := (&permits{uuid: d.UUID}).noteFile(reloadNote)
		if !w.files.exists(note) {
			continue
		}
		began, known := w.since[d.UUID]
		if !known {
			began = w.now()
		}
		since[d.UUID] = began
		if w.now().Sub(began) > reloadGapMax {
			all = append(all, d.trouble(condition.GuestReloadUnfinished, ""))
		}
	}
	w.since = since
	return all
}
