package host

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// damageCheckInterval is how often a copy is checked for unreported quarantines.
const damageCheckInterval = 2 * time.Second

// Damage describes the copy's quarantined images, damaged blocks and stray files.
func (c *Copy) Damage() api.Damage {
	d := api.Damage{BadBlocks: c.Dir.BadBlocks(c), ReadErrors: c.Repairs.FailedReads(), StrayFiles: c.Store.Strays()}
	for _, a := range c.Store.QuarantinedImages() {
		d.Quarantined = append(d.Quarantined, quarantineOf(a.Name, a.Quarantine))
	}
	return d
}

func quarantineOf(name string, a store.Quarantine) api.Quarantine {
	return api.Quarantine{Image: name, From: a.From, Since: a.Since, Cause: a.Cause, Absent: a.Absent}
}

// DamageWatch reports a quarantine once for each image, not for each entry.
type DamageWatch struct {
	Log *slog.Logger
	// Emit emits a lifecycle event about an image.
	Emit func(image string, what events.Lifecycle, detail string)
	// Wakeup is [Directory.Wakeup]. It may be nil.
	Wakeup *wait.Signal
}

// Run reports the stray files and the quarantined images of an open store, until ctx ends.
func (w DamageWatch) Run(ctx context.Context, st *store.Store) error {
	if strays := st.Strays(); len(strays) > 0 {
		w.Log.Warn("layer files that the metadata do not list are preserved", "files", strays)
	}
	var quarantined []store.QuarantinedImage
	for poller := w.Wakeup.Poller(); ; {
		consistent := st.Consistent()
		now := st.QuarantinedImages()
		w.reportQuarantined(quarantined, now)
		w.ReportRestored(quarantined, now)
		quarantined = now
		// In a consistent store only a journal entry can quarantine an image, and that notifies Wakeup. A first sync
		// quarantines images without an entry, so the store is polled until it is consistent.
		idle := consistent && len(quarantined) == 0
		if !poller.Next(ctx, damageCheckInterval, idle) {
			return nil
		}
	}
}

// reportQuarantined reports the newly quarantined images.
func (w DamageWatch) reportQuarantined(before, now []store.QuarantinedImage) {
	for _, a := range without(now, before) {
		w.Log.Error("an image was quarantined", "image", a.Name, "from", a.From.String(), "cause", a.Cause)
		w.Emit(a.Name, events.ImageAside, fmt.Sprintf("it lacks everything from %v on: %s", a.From, a.Cause))
	}
}

// ReportRestored logs and emits an event for each image that has left quarantine.
func (w DamageWatch) ReportRestored(before, now []store.QuarantinedImage) {
	for _, a := range without(before, now) {
		w.Log.Info("an image is no longer quarantined", "image", a.Name)
		w.Emit(a.Name, events.ImageWhole, "")
	}
}

// without returns the images in some that are not in others.
func without(some, others []store.QuarantinedImage) []store.QuarantinedImage {
	known := make(map[events.ImageID]bool, len(others))
	for _, o := range others {
		known[o.ID] = true
	}
	var left []store.QuarantinedImage
	for _, s := range some {
		if !known[s.ID] {
			left = append(left, s)
		}
	}
	return left
}
