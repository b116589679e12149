package site

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/bus"
)

// Evidence is what a data folder alone shows about its site: whether a site must exist already, or may be created.
type Evidence struct {
	Dir    string // the data folder
	Home   Home
	Copies int // directories that the folder has copies of
}

// Examine reads what a data folder shows about its past: which site it belongs to, and how many copies it holds. It
// changes nothing. It fails if the subfolder of the copies once had a marker file that is now missing, because the
// volume with the copies may not be mounted.
func Examine(dir string) (Evidence, error) {
	home, err := ReadHome(dir)
	if err != nil {
		return Evidence{}, err
	}
	copies, err := CopiesIn(dir)
	if err != nil {
		return Evidence{}, err
	}
	e := Evidence{Dir: dir, Home: home, Copies: len(copies)}
	if !home.Copies {
		return e, nil
	}
	folder := filepath.Join(dir, copiesFolder)
	marker := filepath.Join(folder, copiesMarker)
	_, err = os.Lstat(marker)
	// Copies without the marker may be old ones that the volume hides while it is mounted. Only the operator can tell.
	if errors.Is(err, fs.ErrNotExist) && e.Copies > 0 {
		return e, fault.New(fault.NotReady, "%s has copies, but not the marker %s. If only that file was lost, run `%s`. Otherwise mount or restore the copies of %s, or if they are gone for good, remove %s",
			folder, copiesMarker, prose.Words("touch", marker), e.site(), filepath.Join(dir, homeFile))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return e, fault.New(fault.NotReady, "%s is not the folder that the copies of %s were in, it has no %s: is a volume not mounted? If the copies are gone for good, remove %s, and they are rebuilt where that is possible",
			folder, e.site(), copiesMarker, filepath.Join(dir, homeFile))
	}
	return e, err
}

// Founded reports whether the folder was part of a site.
func (e Evidence) Founded() bool { return e.Home.Site != "" || e.Copies > 0 }

// site names the site in messages.
func (e Evidence) site() string {
	if e.Home.Name != "" {
		return "site " + e.Home.Name
	}
	return fmt.Sprintf("the site with copies of %d directories in %s", e.Copies, e.Dir)
}

// Demand returns an error if a site has existed, but its stream POOLS or DIRECTORIES is missing. Starting would
// otherwise silently recreate those streams, empty. store names the streams' location in error messages, and has
// reports whether a stream exists.
func (e Evidence) Demand(store string, has func(stream string) (bool, error)) error {
	// A first start creates INSTANCES after the other two streams. So if INSTANCES is missing and the data folder shows
	// no site, the first start was only interrupted. INSTANCES is checked first, because another process may be creating
	// the streams just now.
	hasLaterStream, err := has(events.StreamInstances)
	if err != nil {
		return err
	}
	var missing []string
	for _, s := range []string{events.StreamPools, events.StreamDirectories} {
		there, err := has(s)
		if err != nil {
			return err
		}
		if !there {
			missing = append(missing, s)
		}
	}
	siteExisted := hasLaterStream || e.Founded()
	if len(missing) == 0 || !siteExisted {
		return nil
	}
	return e.lostDataError("%s lacks the streams of %s (%s)", store, e.site(), strings.Join(missing, ", "))
}

// lostDataError returns the error for a site that has lost data.
func (e Evidence) lostDataError(format string, args ...any) error {
	return fault.New(fault.NotReady, "%s: is a volume not mounted, or a backup half restored? Nothing was changed: bring back what is missing, or see what `%s` can rebuild, or begin a new site with another --data",
		fmt.Sprintf(format, args...), hints.Command("mend", "--data", e.Dir))
}

// HeldBy returns a function that reports whether b has a stream, for [Evidence.Demand].
func HeldBy(ctx context.Context, b *bus.Bus) func(stream string) (bool, error) {
	return func(stream string) (bool, error) {
		_, err := b.State(ctx, stream)
		if errors.Is(err, bus.ErrNotFound) {
			return false, nil
		}
		return err == nil, err
	}
}

// Join returns the identity of the site that b is connected to. It creates a site there only if the data folder has
// never been part of one, and refuses a site other than the folder's. It creates missing streams; a stream of which the
// server has lost only the configuration keeps its messages. store names the NATS server in error messages.
func (e Evidence) Join(ctx context.Context, b *bus.Bus, store, name string) (Site, error) {
	if err := b.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		return Site{}, err
	}
	if e.Founded() {
		if err := e.checkSite(ctx, b, store); err != nil {
			return Site{}, err
		}
	}
	return Identify(ctx, b, name)
}

// Refuse returns an error if the data folder belongs to another site than found, which is zero if it is not known. store
// names that site's NATS in the message.
func (e Evidence) Refuse(store string, found api.Identity) error {
	if e.Home.Site == "" || found.UUID == "" || e.Home.Site == found.UUID {
		return nil
	}
	return fault.New(fault.NotReady, "%s belongs to site %s (%s), and %s is that of site %s (%s): name the NATS of the first, or use another --data",
		e.Dir, e.Home.Name, e.Home.Site, store, found.Name, found.UUID)
}

// checkSite returns an error if the NATS that b is connected to does not hold the data folder's site. It may have lost
// the site's identity or directories, or hold another site. store names that NATS in error messages.
func (e Evidence) checkSite(ctx context.Context, b *bus.Bus, store string) error {
	known, err := Current(ctx, b)
	switch {
	case errors.Is(err, bus.ErrNotFound):
		return e.lostDataError("%s does not know %s any more (stream %s)", store, e.site(), events.StreamPools)
	case err != nil:
		return err
	}
	if err := e.Refuse(store, api.Identity{UUID: known.UUID, Name: known.Name}); err != nil {
		return err
	}
	directories, err := b.State(ctx, events.StreamDirectories)
	if err == nil && directories.First > directories.Last && e.Copies > 0 { // the stream is empty
		return e.lostDataError("%s has no directories any more (stream %s), and %s has copies of %d",
			store, events.StreamDirectories, e.Dir, e.Copies)
	}
	return err
}
