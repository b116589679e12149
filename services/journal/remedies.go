package journal

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/status/hints"
)

// withRemedies adds the known remedies, other than restoring the files, to an error of this node's copy or journal: to
// continue with the replica of another site, or to give up the lost entries.
func (d *dirResources) withRemedies(err error) error {
	here := hints.Place{Site: d.deps.Node.Site.Name, URL: d.deps.Node.URL, Primary: true}
	switch {
	case resettable(err):
		here.Lost = true
	case fault.CodeOf(err) == fault.Corrupt:
		here.Broken = true
	default:
		return diskspace.Named(err, d.dir.Folder())
	}
	if errors.Is(err, events.ErrFormat) {
		err = fmt.Errorf("%w; a newer version of Tidemark has written it: start that one", err)
	}
	if node := nodeWithCopy(d.dir); here.Lost && node != "" {
		// An operator who follows the hints below while that node is only rebooting loses all entries that were trimmed.
		err = fmt.Errorf("its copy is at node %s: start that, and the directory goes on there; only if that is lost for good: %w", node, err)
	}
	replicas := d.replicaSites()
	if len(replicas) > 0 {
		others := append([]hints.Place{here}, replicas[1:]...)
		err = fmt.Errorf("%w; or `%s` goes on with the replica of site %s", err, hints.Keep(d.dir.Name, replicas[0], others...), replicas[0].Site)
	}
	if here.Lost {
		err = fmt.Errorf("%w; or `%s` gives up what the journal lacks", err, hints.Keep(d.dir.Name, here, replicas...))
	}
	return err
}

// nodeWithCopy returns the node of this site with the newest copy of a directory that this node never had, or "".
func nodeWithCopy(dir *host.Directory) string {
	copies := dir.Service.Clients.Copies(dir.ID)
	if _, had := dir.Service.Clients.Own(dir.ID); had || len(copies) == 0 {
		return ""
	}
	most := slices.MaxFunc(copies, func(a, b events.PositionCommitted) int { return cmp.Compare(a.Mark.Position, b.Mark.Position) })
	return strings.TrimPrefix(most.Client, dir.Service.Node.Site.Name+".")
}

// replicaSites returns the other sites that follow the directory, the most up-to-date one first.
func (d *dirResources) replicaSites() []hints.Place {
	clients := d.clients.Others(d.dir.ID)
	slices.SortStableFunc(clients, func(a, b events.PositionCommitted) int {
		return cmp.Compare(b.Mark.Position, a.Mark.Position)
	})
	peers := d.clients.Peers.Receivable(d.dir.Name.Pool)
	var found []hints.Place
	for _, c := range clients {
		i := slices.IndexFunc(peers, func(p events.PeerAdded) bool { return p.Peer == c.Site })
		if i >= 0 && !slices.Contains(found, hints.PlaceOf(peers[i])) {
			found = append(found, hints.PlaceOf(peers[i]))
		}
	}
	return found
}
