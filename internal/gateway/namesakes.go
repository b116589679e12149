package gateway

// This file keeps apart directories and images that have the same name, or have had it.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/proto/hints"
)

func (l *link) identityOf(h *hold) deviceproto.Identity {
	return deviceproto.Identity{History: l.state.History, Image: h.Image}
}

// isKnownAs reports whether a user of the hold may mean its image by a name.
func (h *hold) isKnownAs(name string) bool {
	return h.Snapshot == 0 && (h.Name == name || slices.Contains(h.openedAs, name))
}

// origin is what the record of a history says about its sites.
type origin struct {
	// Site is the UUID of the site at which it was last served. Only the history that was served last has one.
	Site      string    `json:"site,omitempty"`
	Successor successor `json:"successor,omitzero"`
}

// noteSite is called after each attach. It records where the history is served, and recalls its successor.
func (l *link) noteSite() {
	l.mu.Lock()
	defer l.unlock()
	served, _ := l.readHistories(l.state.Directory) // recordOrigin logs the error
	l.successor = cmp.Or(l.successor, served[l.state.History].Successor)
	l.recordOrigin()
}

// recordOrigin durably stores the link's site and successor, if they have changed. A full disk must not stop guests, so
// a failure is only logged.
func (l *link) recordOrigin() {
	all, err := l.readHistories(l.state.Directory)
	now := origin{Site: l.ownerSite.Load().identity().UUID, Successor: l.successor}
	if own, recorded := all[l.state.History]; recorded && own.origin != now { // a drill has no record
		for id, h := range all {
			h.Site = ""
			all[id] = h
		}
		own.origin = now
		all[l.state.History] = own
		err = vfs.WriteWhole(l.fs, l.historiesFile(l.state.Directory), asJSON(all)(nil))
	}
	if err != nil {
		l.logger.Warn("a restart would forget where a directory is served", "directory", l.state.Directory.String(), "error", err)
	}
}

// last returns the history that was served last, and the UUID of its site. Both are empty in a record of release 0.6.0.
func (all histories) last() (id, site string) {
	for id, h := range all {
		if h.Site != "" {
			return id, h.Site
		}
	}
	return "", ""
}

// rivalOf returns a site that may still have the directory which the client has served, if the primary c has another one of
// that name. There is none if the name was given again at the site of the first, or if that site says that the first is gone.
func (all histories) rivalOf(c candidate, answers []candidate) (_ candidate, found bool) {
	id, site := all.last()
	isKnown := len(all) == 0 || c.state.History == id || (id == "" && c.served)
	isGone := func(other candidate) bool {
		hasAnother := other.state.History != "" && other.state.History != id
		return site != "" && other.site.UUID == site && (hasAnother || fault.CodeOf(other.err) == fault.NotFound)
	}
	if isKnown || slices.ContainsFunc(answers, isGone) {
		return candidate{}, false
	}
	return lists.Find(answers, func(other candidate) bool {
		isRefused := other.err != nil && id != "" && other.state.History == id // as after a restore
		return other.isSilent() || isRefused
	})
}

// warnOfNamesakes logs a warning, once for each link, if the sites' answers in all show unrelated directories of the
// same name. Another gateway may then choose a different directory than this one does.
func (l *link) warnOfNamesakes(name events.DirectoryName, all []candidate) {
	answered := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return c.state.History == "" })
	other := slices.IndexFunc(answered, func(c candidate) bool { return c.state.History != answered[0].state.History })
	if other < 0 {
		return
	}
	l.namesakesLogged.Do(func() {
		l.logger.Warn("two sites have unrelated directories of one name", "directory", name.String(),
			"site", answered[0].url, "other_site", answered[other].url)
	})
}

// openWanted opens the image that a block device is to be mapped to. The request may also give the image's UUID, in
// req.Wanted. openWanted then fails if the name leads to a different image, or if the link is attached to an unrelated
// directory of the same name.
func (d *Directory) openWanted(ctx context.Context, name events.ImageName, req deviceproto.Request) (*Image, error) {
	l := d.link
	l.mu.Lock()
	history := l.state.History
	l.unlock()
	// Check the history before the open, which would wait for the unrelated directory although its site may be gone.
	if history != "" && !req.Wanted.IsIn(history) {
		return nil, fault.New(fault.SplitBrain, "this gateway still uses another directory %s (history %s) than the one with image %s: "+
			"end its users on this host, and let the gateway reach its site; if that is gone for good, see `%s`",
			name.DirectoryName, history, req.Wanted.UUID, hints.Command("help", "gateway", "forget"))
	}
	if err := d.Admit(ctx, name.Image, name.Snapshot); err != nil {
		return nil, err
	}
	image, err := d.Open(ctx, name.Image, name.Snapshot, req.ReadOnly)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	found := l.identityOf(image.hold)
	l.unlock()
	if err := req.Wanted.Check(req.Image, found); err != nil {
		// Nothing was written to the image, so a failed close loses nothing.
		_ = image.Close(ctx)
		return nil, err
	}
	return image, nil
}

// checkNoGuestExpectsAnother refuses a new session if a guest may expect a different image under the name that the
// session has opened, as after a rename. That is so if the session's process is tethered to a different image of that
// name. It is also so if a different image of that name is reserved for a disconnected guest. A refusal restarts the
// timeout of that reservation, so that the guest cannot get the wrong image by trying for long enough.
func (i *Image) checkNoGuestExpectsAnother(name string) error {
	l := i.link
	l.mu.Lock()
	defer l.unlock()
	if i.hold.Snapshot != 0 {
		return nil
	}

	tether := l.findTether(func(m *mapping) bool { return m.Process == i.process && m.Image.Name == name })
	if tether != nil && tether.hold != i.hold {
		return fault.New(fault.Busy, "%s is another image now than this guest knows: rename image %s back",
			i.info.Name, l.identityOf(tether.hold).UUID())
	}

	for _, r := range l.reserved {
		h := r.hold
		if h.Image != i.hold.Image && h.err == nil && h.isKnownAs(name) {
			r.since = time.Now()
			former := l.identityOf(h).UUID()
			err := fault.New(fault.Busy, "%s is image %s now, but a guest that may be reconnecting knows image %s by this name: "+
				"rename that back or, if the guest is gone, run `%s`",
				i.info.Name, l.identityOf(i.hold).UUID(), former, hints.Command("client", "clear", l.state.Directory.Join(former)))
			l.logger.Warn("a guest is refused", "error", err) // a guest that reconnects shows no error
			return err
		}
	}
	return nil
}

// checkNameIsUnique returns an error if another open image is or was known by the name of h's image. The image must
// then not be frozen: freeze hooks get only the name, so they might freeze the user of the other image.
func (l *link) checkNameIsUnique(h *hold) error {
	for _, other := range l.holds {
		if other != h && other.isKnownAs(h.Name) {
			return fmt.Errorf("two images were opened as %s, and a hook cannot tell them apart: %s and %s",
				l.state.Directory.Join(h.Name), l.identityOf(h).UUID(), l.identityOf(other).UUID())
		}
	}
	return nil
}
