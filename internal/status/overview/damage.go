package overview

import (
	"strconv"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// damageWarnings reports the quarantined images, unreadable ranges and stray files of a directory's copy.
func (d Line) damageWarnings() []Warning {
	var found []Warning
	for _, a := range d.Aside {
		shows := "it shows what was before that"
		if a.Absent {
			shows = "nothing of it is here"
		}
		found = append(found, d.warning(Grave, d.quarantineHint(), "image %s was quarantined: it lacks everything from %v on, and %s: %s", a.Image, a.From, shows, a.Cause))
	}
	if len(d.Unreadable) > 0 {
		first, more := d.Unreadable[0], ""
		if n := len(d.Unreadable); n > 1 {
			more = ", one of " + strconv.Itoa(n) + " places"
		}
		found = append(found, d.warning(Grave, d.unreadableHint(first), "image %s cannot be read at %d (%s)%s: %s",
			first.Image, first.Offset, Size(first.Length), more, first.Cause))
	}
	if n := len(d.StrayFiles); n > 0 {
		found = append(found, d.warning(Undelivered, "put the newer meta.db back if there is one; delete them if all images are as they should be",
			"its copy at node %s has %d files that its metadata do not know: %s", d.Node, n, d.StrayFiles[0]))
	}
	return found
}

// quarantineHint returns the steps that restore a quarantined image.
func (d Line) quarantineHint() string {
	if d.Role == events.Slave {
		return "fix the cause, then: " + hints.Command("mirror", "resync", d.Directory)
	}
	return "fix the cause; demote it here (" + hints.Command("mirror", "demote", d.Directory) + "), promote it at the site of a replica, and rebuild this copy: " +
		hints.Command("mirror", "resync", d.Directory)
}

// unreadableHint returns the command that repairs an unreadable range.
func (d Line) unreadableHint(u api.Unreadable) string {
	if d.Role == events.Slave {
		return hints.Command("mirror", "verify", "--repair", d.Directory)
	}
	return hints.Command("image", "repair", d.Directory+"/"+u.Image)
}
