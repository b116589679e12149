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

// answer is what a peer has of a pool.
type answer struct {
	peer events.PeerAdded
	has  []api.SharedDirectory
	err  error
	took time.Duration
}

// offer is a directory's name, and the peers that have a directory of it.
type offer struct {
	name events.DirectoryName
	have []offered
}

// offered is what one peer has under a name.
type offered struct {
	api.SharedDirectory
	peer events.PeerAdded
	err  error // why nobody there says which directory it is
}

// verdict says how an offered directory stands here.
type verdict struct {
	followed bool // here
	own      bool // peers have replicas of what is primary here
	// add: it is to be followed now, as one with a history; see [events.DirectoryTracked].
	add     bool
	history string
	// ask: it would be, once its peers have said which directories they mean.
	ask bool
	// why it is not followed; troubled: somebody has asked for it, and has to do something about it.
	why      string
	troubled bool
}

// judge decides about an offer. What it lets be followed, `mirror add` would let, too.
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

// gaveUp reports whether all that peers have are replicas of a directory that this site has created and removed.
// They stay until somebody removes them, too, and are nothing to follow.
func (s *State) gaveUp(o offer) bool {
	return !slices.ContainsFunc(o.have, func(d offered) bool {
		return d.Role != events.Slave || s.Forgotten[events.DirectoryID(d.History)] == nil
	})
}

// nameOf returns a peer's name, or its UUID if it is none any more.
func (p *Pool) nameOf(peer string) string { return cmp.Or(p.Peers[peer].Site, peer) }

// chosen decides which directory of a name is followed without anybody having been asked. A site that is
// primary of one must say which it is, if there is another site that may have another; a replica that does not
// know yet whose it is has no say. exactly: even a single one must say.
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

// judgeTaken is judge for a name that a directory here has.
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

// historyOf returns which directory one here is; empty: it is not known without asking who holds it.
func (s *State) historyOf(id events.DirectoryID) string {
	v := newView(s, id, 0, "")
	if v == nil || v.owner.forgotten {
		return ""
	}
	if h := v.history(); h != "" || !s.Trees.Here[id].Created {
		return h
	}
	return string(id) // as the service that created it calls it
}

// available describes an offer: a line for each site that is primary of a directory of the name, or one if none
// is. It has none of what is this site's own.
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

// differ reports whether two histories are known not to be the same.
func differ(a, b string) bool { return a != "" && b != "" && a != b }

// followers returns the sites that have replicas of a directory with a history, as far as peers say; this site,
// too, if it follows it.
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

// disputed reports whether several sites are primary of a directory of the name.
func (o offer) disputed() bool {
	primaries := 0
	for _, d := range o.have {
		if d.Role == events.Master {
			primaries++
		}
	}
	return primaries > 1
}

// offersOf puts together what peers have, by name. What cannot be a directory of the pool is left out: a peer
// can say anything.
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

// unfollowable is the error of a tree that nothing is followed in.
func unfollowable(at events.DirectoryName) error {
	return fault.New(fault.NotFound, "%s is not followed as a whole: `%s` lists what is", api.TreeName(at), hints.Command("mirror", "available", at.Pool))
}
