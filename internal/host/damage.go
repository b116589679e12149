package host

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

const (
	// damageCheckInterval is how often a copy is checked for unreported damage.
	damageCheckInterval = 2 * time.Second
	// rereadChecks is the number of checks between retries of unreadable ranges.
	rereadChecks = 5
)

// DamageOf describes a store's quarantined images, unreadable ranges and stray files.
func DamageOf(r *store.Store) api.Damage {
	d := api.Damage{ReadErrors: r.Reader().ReadErrors(), StrayFiles: r.Strays()}
	for _, a := range r.AsideImages() {
		d.Aside = append(d.Aside, quarantineOf(a.Name, a.Aside))
	}
	for _, u := range r.Reader().Unreadable() {
		d.Unreadable = append(d.Unreadable, api.Unreadable(u))
	}
	return d
}

func quarantineOf(name string, a store.Aside) api.Quarantine {
	return api.Quarantine{Image: name, From: a.From, Since: a.Since, Cause: a.Cause, Absent: a.Absent}
}

// DamageWatch reports damage once for each image, not for each entry or read.
type DamageWatch struct {
	Log *slog.Logger
	// Emit emits a lifecycle event about an image.
	Note func(image string, what events.Lifecycle, detail string)
	// Wakeup is [Directory.Wakeup]. It may be nil.
	Stir *wait.Signal
}

// Run monitors an open store until ctx ends.
func (w DamageWatch) Run(ctx context.Context, r *store.Store) error {
	if strays := r.Strays(); len(strays) > 0 {
		w.Log.Warn("layer files that the metadata do not list are preserved", "files", strays)
	}
	var quarantined []store.AsideImage
	unreadable := map[string]bool{}
	for poller, checks := w.Stir.Poller(), 1; ; checks++ {
		consistent := r.Consistent() // a first sync quarantines images without an entry
		now := r.AsideImages()
		w.reportQuarantined(quarantined, now)
		w.Restored(quarantined, now)
		quarantined = now
		unreadable = w.reportUnreadable(unreadable, r.Reader().Unreadable())
		if !poller.Next(ctx, damageCheckInterval, consistent && len(quarantined)+len(unreadable) == 0) {
			return nil
		}
		if checks%rereadChecks == 0 {
			r.Reader().ReadAgain()
		}
	}
}

// reportQuarantined reports the newly quarantined images.
func (w DamageWatch) reportQuarantined(before, now []store.AsideImage) {
	for _, a := range without(now, before) {
		w.Log.Error("an image was quarantined", "image", a.Name, "from", a.From.String(), "cause", a.Cause)
		w.Note(a.Name, events.ImageAside, fmt.Sprintf("it lacks everything from %v on: %s", a.From, a.Cause))
	}
}

// Restored reports the images that have left quarantine.
func (w DamageWatch) Restored(before, now []store.AsideImage) {
	for _, a := range without(before, now) {
		w.Log.Info("an image is no longer quarantined", "image", a.Name)
		w.Note(a.Name, events.ImageWhole, "")
	}
}

// without returns the images in some that are not in others.
func without(some, others []store.AsideImage) []store.AsideImage {
	known := make(map[events.ImageID]bool, len(others))
	for _, o := range others {
		known[o.ID] = true
	}
	var left []store.AsideImage
	for _, s := range some {
		if !known[s.ID] {
			left = append(left, s)
		}
	}
	return left
}

// reportUnreadable reports the images that have become unreadable or fully readable again. It returns the images that
// still have unreadable ranges.
func (w DamageWatch) reportUnreadable(before map[string]bool, places []store.Unreadable) (now map[string]bool) {
	now = map[string]bool{}
	for _, p := range places {
		if !now[p.Image] && !before[p.Image] {
			w.Log.Error("an image cannot be read", "image", p.Image, "offset", p.Offset, "length", p.Length, "cause", p.Cause)
			w.Note(p.Image, events.ReadFailed, fmt.Sprintf("%s at %d: %s", overview.Size(p.Length), p.Offset, p.Cause))
		}
		now[p.Image] = true
	}
	for image := range before {
		if !now[image] {
			w.Log.Info("an image can be read again", "image", image)
			w.Note(image, events.ReadRestored, "")
		}
	}
	return now
}
