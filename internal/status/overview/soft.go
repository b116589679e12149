package overview

import (
	"cmp"
	"fmt"
)

// softWarnings reports acknowledged writes that are stuck at a soft master. Writes that are merely in transit are not
// reported.
func (r Reports) softWarnings() (found []Warning) {
	for _, l := range r.SoftLogs {
		what, away := cmp.Or(l.Name, l.Node), "stop node "+l.Node+", and move "+l.Folder+" away"
		switch {
		case l.Error == "":
		case l.Unknown:
			found = append(found, Warning{Grave, Attention{
				what, fmt.Sprintf("the soft master's log at node %s cannot be opened: %s", l.Node, l.Error),
				"restore it" + Or + "to give its writes up: " + away,
			}})
		case l.Writes > 0:
			found = append(found, Warning{Broken, Attention{
				what, fmt.Sprintf("the soft master at node %s cannot deliver what only it has (%s, writes: %d): %s", l.Node, Size(l.Bytes), l.Writes, l.Error),
				"have the directory open as a primary, within that node's reach" + Or + "to give them up: " + away,
			}})
		}
	}
	return found
}
