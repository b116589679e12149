package replayer

import "tidemark/internal/holder"

// clientAt returns the name by which a source's journal knows this copy.
func (f *follower) clientAt(src *source) string {
	client, _ := f.service.clients.As(src.peer)
	return client
}

// siteAt returns the UUID of the peer that this copy is to a source.
func (f *follower) siteAt(src *source) string {
	_, site := f.service.clients.As(src.peer)
	return site
}

// directoryAt returns the directory at a source, to ask about its history.
func (f *follower) directoryAt(src *source) holder.Holding {
	return holder.Holding{Conn: src.link.Talk.Conn(), Directory: src.directory, Peer: src.peer, Self: f.siteAt(src)}
}

// followsOwnSite reports whether the copy is of another pool of this site. What the site has claimed, or has
// passed on, is then none of its own doing.
func (f *follower) followsOwnSite() bool {
	return f.service.clients.Peers.CopyOf(f.dir.Name.Pool) != ""
}
