package overview

import (
	"slices"
	"strings"

	"tidemark/internal/base/redact"
	"tidemark/internal/proto/hints"
)

// peersAt returns the other sites that have a place's name or address, each once.
func (m Map) peersAt(at hints.Place) (found []PoolPeer) {
	for _, p := range m.Peers {
		known := slices.ContainsFunc(found, func(other PoolPeer) bool { return other.Peer.Peer == p.Peer.Peer })
		named := at.Site == p.Site || ShareAddress(at.URL, p.URL)
		if named && !known && !p.SameSite {
			found = append(found, p)
		}
	}
	return found
}

// PeerAt returns the peer that has the name or the address of at. It returns false if no peer or several peers match.
func (m Map) PeerAt(at hints.Place) (PoolPeer, bool) {
	if found := m.peersAt(at); len(found) == 1 {
		return found[0], true
	}
	return PoolPeer{}, false
}

// IsHere reports whether at, the site that a command addresses, is this site. It compares the addresses if at has an
// address, and else the names. A site that reports no address of its own matches any address. IsHere returns false if
// at also matches a peer, or if this site's identity is unknown.
func (m Map) IsHere(at hints.Place) bool {
	switch {
	case m.Site.UUID == "", len(m.peersAt(at)) > 0:
		return false
	case at.URL == "":
		return at.Site == m.Site.Name
	}
	return m.Site.Endpoint.URL == "" || ShareAddress(at.URL, m.Site.Endpoint.URL)
}

// NameOf returns what identifies this site or a peer: its name, or its UUID if another site has the same name.
func (m Map) NameOf(name, uuid string) string {
	n := len(m.peersAt(hints.Place{Site: name}))
	if m.Site.Name == name {
		n++
	}
	if n > 1 {
		return uuid
	}
	return name
}

// ShareAddress reports whether two lists of URLs have one in common, whatever their passwords.
func ShareAddress(a, b string) bool {
	if a == "" {
		return false
	}
	others := strings.Split(redact.URL(b), ",")
	urls := strings.Split(redact.URL(a), ",")
	return slices.ContainsFunc(urls, func(url string) bool { return slices.Contains(others, url) })
}
