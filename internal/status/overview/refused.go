package overview

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// refusalWarnings reports each image from which a client was evicted or that lacks writes that a client has answered.
// It also reports each conflict image, which preserves writes that were refused or that a resync gave up. The subject
// of each warning is the image and not the directory, so that a warning that an operator has left unresolved does not
// hide a new warning about another image.
func (row Row) refusalWarnings() (found []Warning) {
	warn := func(c condition.Name, image string, superseded bool, what, why string) {
		image = imagePath(row.Directory, image)
		accept := hints.Here("client", "clear", image)
		effect := ", so its guest gets errors"
		do := hints.Do("restart the guest").Or("stop it and accept the loss", accept)
		if superseded {
			effect = ", and another writer has it now"
			do = hints.Do(supersededHint, accept)
		}
		found = append(found, Warn(c, Named(image), what+effect+why, do).because(superseded).In(row.Directory, row.ID))
	}
	for _, e := range row.Evictions {
		what := fmt.Sprintf("client %v (%s) was evicted from it", e.Client, e.Name)
		warn(condition.ClientEvicted, e.Image, e.Superseded, what, ": "+e.Reason)
	}
	for _, l := range row.Losses {
		what := fmt.Sprintf("it lacks writes that client %v (%s) has answered", l.Client, l.Name)
		warn(condition.WritesLost, l.Image, l.Superseded, what, "")
	}
	for _, c := range row.Conflicts {
		found = append(found, row.conflictWarning(c).In(row.Directory, row.ID))
	}
	return found
}

// conflictWarning returns the warning for a conflict image, which preserves writes that were refused, or that a resync
// gave up.
func (row Row) conflictWarning(c api.ConflictImage) Warning {
	image := imagePath(row.Directory, c.Image)
	if c.Resync {
		return resyncWarning(image, row.Node)
	}
	keptName := strings.ReplaceAll(c.Image, ".conflict-", ".kept-")
	do := hints.Do("copy what you need from it").Or("keep it under another name", hints.Here("image", "rename", image, keptName))
	if !c.HasSnapshots { // a snapshot, such as one of its directory, would prevent its removal
		do = append(do, removeHint(image)...)
	}
	if strings.HasPrefix(c.Client, api.SoftMasterPrefix) {
		message := fmt.Sprintf("a conflict image: it has the refused writes of the %s to %s", c.Client, c.Of)
		return Warn(condition.WritesRefused, Named(image), message, do)
	}
	message := fmt.Sprintf("a conflict image: it has the refused writes of client %s to %s", c.Client, c.Of)
	return Warn(condition.ConflictImage, Named(image), message, do)
}

// resyncWarnings reports the conflict images that a resync has left at a standby's node.
func resyncWarnings(c api.DivergedCopy) (found []Warning) {
	for _, image := range c.Images {
		found = append(found, resyncWarning(imagePath(c.Name, image), c.Node).In(c.Name, ""))
	}
	return found
}

func resyncWarning(image, node string) Warning {
	return Warn(condition.ConflictImage, Named(image), "a conflict image at node "+node+": it has this site's changes that a resync gave up",
		append(listHint(path.Dir(image)), removeHint(image)...))
}

// listHint returns the advice to list a directory's conflict images. Callers put it before the advice to remove such an
// image, because a conflict image has the only copy of its writes.
func listHint(directory string) hints.Advice {
	return hints.Do("see what was kept", hints.Here("image", "list", "--conflicts", hints.Directory(directory)))
}

func removeHint(image string) hints.Advice {
	return hints.Do("copy what you need from it, then", hints.Here("image", "remove", image))
}

// imagePath returns POOL/DIR/IMAGE.
func imagePath(directory, image string) string {
	return strings.TrimSuffix(directory, "/") + "/" + image
}

// supersededHint leads up to the clear of an image whose guest was started on another host. A restart would interrupt
// that guest, or make it run twice.
const supersededHint = "leave the guest that writes now alone; make sure that it no longer runs at this client, then accept the loss"

// FailingClients returns the clients whose guests get errors, because the client was evicted or its writes were lost.
// It omits a client that is superseded: another writer has taken over its images, so the guest runs elsewhere.
func FailingClients(s api.ClientsStatus) map[events.ClientID]bool {
	failing := map[events.ClientID]bool{}
	add := func(id events.ClientID, superseded bool) {
		if !superseded {
			failing[id] = true
		}
	}
	for _, e := range s.Evictions {
		add(e.Client, e.Superseded)
	}
	for _, l := range s.Losses {
		add(l.Client, l.Superseded)
	}
	for _, c := range s.AbsentClients {
		if c.State == api.ClientEvicted {
			add(c.ID, isSuperseded(c))
		}
	}
	return failing
}

// isSuperseded reports whether other writers have all the images that a client has lost.
func isSuperseded(c api.KnownClient) bool {
	if len(c.Superseded) == 0 {
		return false
	}
	lost := slices.Concat(c.EvictedFrom, c.Losses)
	return !slices.ContainsFunc(lost, func(image string) bool { return !slices.Contains(c.Superseded, image) })
}
