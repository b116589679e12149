package policy

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// Listing is one peer's reply to a request for the directories of a pool.
type answer struct {
	peer events.PeerAdded
	has  []api.SharedDirectory
	err  error
	took time.Duration
}

// Offer is a directory name, with the directories that peers have under it.
type offer struct {
	name events.DirectoryName
	have []offered
}

// OfferedCopy is one peer's directory in an offer.
type offered struct {
	api.SharedDirectory
	peer events.PeerAdded
	err  error // why its history is unknown
}

// OfferDecision is what this site does about an offer.
type verdict struct {
	followed bool // already followed here
	own      bool // the peers have replicas of a directory that is primary here
	// Add is set if the directory should be followed now, with History; see [events.DirectoryTracked].
	add     bool
	history string
	// NeedsHistory is set if the decision must wait for the peers to report their histories.
	ask bool
	// Reason explains why it is not followed. NeedsAction is set if it is wanted and an operator must intervene.
	why      string
	troubled bool
}

// ClassifyOffer decides on an offer. It accepts only what `mirror add` would accept.
func (s *State) judge(o offer) verdict {
	if id, taken := s.Names[o.name]; taken {
		return s.judgeTaken(s.Directories[id], o)
	}
	_, tree := s.Trees.of(o.name)
	pool := s.Pools[o.name.Pool]
	switch {
	case !tree.Followed:
		return verdict{why: "nobody asked for it"}
	case s.Trees.Left[o.name]:
		return verdict{why: "it was removed here: `" + hints.Command("mirror", "add", o.name.String()) + "` follows it again"}
	case s.gaveUp(o):
		return verdict{why: "it was removed here, where it came from, and is primary nowhere"}
	case pool == nil:
		return verdict{why: noPool(o.name.Pool).Error()}
	case pool.follows(o.name.Pool) != nil:
		return verdict{why: pool.follows(o.name.Pool).Error()}
	}
	have := o.have
	if tree.Peer != "" {
		have = slices.DeleteFunc(slices.Clone(have), func(d offered) bool { return d.peer.Peer != tree.Peer })
		if len(have) == 0 {
			return verdict{why: "site " + pool.nameOf(tree.Peer) + " has none of this name, and the tree is followed from there"}
		}
	}
	return chosen(o.name, have, tree.Peer != "" && len(pool.Peers) > 1)
}

// isOrphaned reports whether the peers have only replicas of a directory that this site created and removed. Such
// replicas stay until an operator removes them, and must not be followed.
func (s *State) gaveUp(o offer) bool {
	return !slices.ContainsFunc(o.have, func(d offered) bool {
		return d.Role != events.Slave || s.Forgotten[events.DirectoryID(d.History)] == nil
	})
}

// nameOf returns a peer's name, or its UUID if it is no longer a peer.
func (p *Pool) nameOf(peer string) string { return cmp.Or(p.Peers[peer].Site, peer) }

// chooseAmong decides, without an operator, which of the directories with a name to follow. If several sites have one,
// each primary must report its history; a replica whose history is not known yet is ignored. With exactly, even a
// single site must report it.
func chosen(name events.DirectoryName, have []offered, exactly bool) verdict {
	if len(have) == 1 && !exactly {
		return verdict{add: true, history: have[0].History}
	}
	var known []namesake
	for _, d := range have {
		switch {
		case d.History != "":
			known = append(known, namesake{site: d.peer.Site, history: d.History})
		case d.err == nil:
			return verdict{ask: true, why: "it is looked at next"}
		case d.Role == events.Master || exactly:
			return verdict{why: "which directory site " + d.peer.Site + " means is not known yet: " + d.err.Error(), troubled: true}
		}
	}
	history, err := which(name, "", known)
	if err != nil {
		return verdict{why: err.Error(), troubled: true}
	}
	return verdict{add: true, history: history}
}

// classifyTaken is ClassifyOffer for a name that a local directory has.
func (s *State) judgeTaken(d *Directory, o offer) verdict {
	switch {
	case d.Removing:
		return verdict{why: "the directory here is being removed"}
	case d.Intent.Role == events.Slave:
		return verdict{followed: true}
	}
	owned := slices.IndexFunc(o.have, func(d offered) bool { return d.Role == events.Master })
	if owned < 0 {
		return verdict{own: true}
	}
	_, tree := s.Trees.of(o.name)
	return verdict{why: "a directory of this name is primary here", troubled: tree.Followed}
}

// HistoryOf returns the history of a local directory, or "" if only its host has that information.
func (s *State) historyOf(id events.DirectoryID) string {
	v := newView(s, id, 0, "")
	if v == nil || v.owner.forgotten {
		return ""
	}
	if h := v.history(); h != "" || !s.Trees.Here[id].Created {
		return h
	}
	return string(id) // the journal service names a new directory's history after its ID
}

// Available describes an offer, with one row for each site that is primary under the name, or a single row if none is.
// It returns nothing for replicas of this site's own directories.
func (s *State) available(o offer) []api.AvailableDirectory {
	v := s.judge(o)
	if v.own {
		return nil
	}
	line := api.AvailableDirectory{Directory: o.name.String(), Followed: v.followed, Reason: v.why}
	if v.add {
		line.Reason = "it is followed in a moment"
	}
	if at, tree := s.Trees.of(o.name); tree.Followed {
		line.Tree = api.TreeName(at)
	}
	self := s.Site.Name
	if p := s.Pools[o.name.Pool]; p != nil && p.CopyOf != "" {
		_, self = events.CopyPeer(s.Site.UUID, self, o.name.Pool)
	}
	ours := s.historyOf(s.Names[o.name])
	var lines []api.AvailableDirectory
	for _, d := range o.have {
		if d.Role != events.Master {
			continue
		}
		of := line
		of.Site = d.peer.Site
		if v.followed && differ(ours, d.History) {
			of.Followed, of.Reason = false, "another directory of this name is followed here"
		}
		of.Followers = o.followers(d.History, of.Followed, self)
		lines = append(lines, of)
	}
	if lines == nil {
		line.Followers = o.followers("", line.Followed, self)
		lines = append(lines, line)
	}
	return lines
}

// differ reports whether two histories are both known and different.
func differ(a, b string) bool { return a != "" && b != "" && a != b }

// followers returns the sites that, according to the peers, have replicas with the given history. It includes this site
// if here is set.
func (o offer) followers(history string, here bool, self string) []string {
	sites := []string{}
	if here {
		sites = append(sites, self)
	}
	for _, d := range o.have {
		if differ(history, d.History) {
			continue
		}
		if d.Role == events.Slave {
			sites = append(sites, d.peer.Site)
		}
		sites = append(sites, d.Followers...)
	}
	slices.Sort(sites)
	return slices.Compact(sites)
}

// Disputed reports whether several sites are primary under the name.
func (o offer) disputed() bool {
	primaries := 0
	for _, d := range o.have {
		if d.Role == events.Master {
			primaries++
		}
	}
	return primaries > 1
}

// OffersOf groups the peers' listings by name. Peers are not trusted, so it drops entries that are invalid for the
// pool.
func offersOf(pool string, answers []*answer) []offer {
	found := map[string]int{}
	var offers []offer
	for _, a := range answers {
		for _, d := range a.has {
			name, err := checkName(events.DirectoryName{Pool: pool, Path: d.Path})
			if err != nil || d.Pool != a.peer.There(name).Pool || name.Path != d.Path || !isID(string(d.ID)) {
				continue
			}
			if !isID(d.History) {
				d.History = ""
			}
			d.Followers = slices.DeleteFunc(d.Followers, func(site string) bool { return events.CheckName(site) != nil })
			i, known := found[d.Path]
			if !known {
				i = len(offers)
				found[d.Path] = i
				offers = append(offers, offer{name: name})
			}
			offers[i].have = append(offers[i].have, offered{SharedDirectory: d, peer: a.peer})
		}
	}
	slices.SortFunc(offers, func(a, b offer) int { return strings.Compare(a.name.Path, b.name.Path) })
	return offers
}

// errTreeNotFollowed returns the error for a path at or below which no tree is followed.
func unfollowable(at events.DirectoryName) error {
	return fault.New(fault.NotFound, "%s is not followed as a whole: `%s` lists what is", api.TreeName(at), hints.Command("mirror", "available", at.Pool))
}
