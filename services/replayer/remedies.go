package replayer

import (
	"fmt"

	"tidemark/internal/advice"
	"tidemark/internal/space"
)

// here is this site, for advice.
func (f *follower) here() advice.Place {
	node := f.service.deps.Node
	return advice.Place{Site: node.Site.Name, URL: node.URL}
}

// lastPrimary names the site that owned the directory when that was last heard, else the only one
// that may; empty if several may.
func (f *follower) lastPrimary() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.head != nil && f.head.Origin != nil && f.head.Origin.Site != "" {
		return f.head.Origin.Site
	}
	if peers := f.service.clients.Peers.Receivable(f.dir.Name.Pool); f.headOf == "" && len(peers) == 1 {
		return peers[0].Site
	}
	return f.headOf
}

// remedied says with an error of a copy what mends it, where that is known.
func (f *follower) remedied(err error) error {
	err = space.Named(err, f.dir.Folder())
	if !broken(err) {
		return err
	}
	at := f.here()
	at.Broken = true
	return fmt.Errorf("%w; `%s` makes this copy anew", err, advice.Resync(f.dir.Name, at, f.lastPrimary()))
}
