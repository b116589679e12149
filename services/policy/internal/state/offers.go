package state

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Listing is one peer's reply to a request for the directories of a pool.
type Listing struct {
	Peer        events.PeerAdded
	Directories []api.SharedDirectory
	Err         error
	Took        time.Duration
}

// Offer is a directory name, with the directories that peers have under it.
type Offer struct {
	Name   events.DirectoryName
	Copies []OfferedCopy
}

// OfferedCopy is one peer's directory in an offer.
type OfferedCopy struct {
	api.SharedDirectory
	Peer events.PeerAdded
	Err  error // why its history is unknown
}

// OfferDecision is what this site does about an offer.
type OfferDecision struct {
	Followed bool // already followed here
	Own      bool // the peers have replicas of a directory that is primary here
	// Add is set if the directory should be followed now, with History; see [events.DirectoryTracked].
	Add     bool
	History string
	// NeedsHistory is set if the decision must wait for the peers to report their histories.
	NeedsHistory bool
	// Reason explains why it is not followed. NeedsAction is set if it is wanted and an operator must intervene.
	Reason      prose.Text
	NeedsAction bool
	// RemovedHere is as in [api.AvailableDirectory].
	RemovedHere bool
}

// ClassifyOffer decides whether this site should add a replica for o, the directories that its peers have under one
// name. It adds only what `mirror add` would accept.
func (s *State) ClassifyOffer(o Offer) OfferDecision {
	if id, taken := s.Names[o.Name]; taken {
		return s.classifyTaken(s.Directories[id], o)
	}
	return s.classifyFree(o)
}

// classifyFree decides whether this site should add a replica for o, the directories that its peers have under one
// name. It assumes that no local directory has the name. A replica is added only within a followed tree, a path below
// which an operator wants everything mirrored. If no replica is added, the decision has the reason.
func (s *State) classifyFree(o Offer) OfferDecision {
	o = s.withoutRemoved(o)
	_, tree := s.Trees.Containing(o.Name)
	pool := s.Pools[o.Name.Pool]
	switch {
	case !tree.Followed:
		return OfferDecision{Reason: "it was not requested"}
	case s.Trees.Excluded[o.Name]:
		addAgain := hints.Command("mirror", "add", o.Name.String())
		return OfferDecision{RemovedHere: true, Reason: "it was removed here: `" + addAgain + "` follows it again"}
	case s.isOrphaned(o):
		return OfferDecision{RemovedHere: true, Reason: "it was removed here, where it came from, and is primary nowhere"}
	case pool == nil:
		return OfferDecision{Reason: prose.Of(NoPoolError(o.Name.Pool))}
	case pool.CheckCanFollow(o.Name.Pool) != nil:
		return OfferDecision{Reason: prose.Of(pool.CheckCanFollow(o.Name.Pool))}
	}
	have := o.Copies
	if tree.Peer != "" {
		have = slices.DeleteFunc(slices.Clone(have), func(d OfferedCopy) bool { return d.Peer.Peer != tree.Peer })
		if len(have) == 0 {
			return OfferDecision{Reason: prose.Sprintf("site %s has none of this name, and the tree is followed from there", pool.nameOf(tree.Peer))}
		}
	}
	requireHistory := tree.Peer != "" && len(pool.Peers) > 1
	return chooseAmong(o.Name, have, requireHistory)
}

// isOrphaned reports whether all of the peers' directories in o are replicas of a directory that this site created and
// has since removed. It is also true if o has no directories.
func (s *State) isOrphaned(o Offer) bool {
	for _, d := range o.Copies {
		// The history of a directory that was created here is its ID.
		removedHere := s.Forgotten[events.DirectoryID(d.History)] != nil
		if d.Role != events.Slave || !removedHere {
			return false
		}
	}
	return true
}

// nameOf returns a peer's name, or its UUID if it is no longer a peer.
func (p *Pool) nameOf(peer string) string { return cmp.Or(p.Peers[peer].Site, peer) }

// chooseAmong decides, without an operator, which of the peers' directories of one name to follow. They may be
// unrelated, so they are told apart by their history, an ID that all copies of one directory share.
//
// A single directory is followed even if its history is unknown. Among several, each primary must report its history,
// but a replica that failed to report one is ignored. If requireHistory is set, every directory must report its
// history, even a single one.
func chooseAmong(name events.DirectoryName, have []OfferedCopy, requireHistory bool) OfferDecision {
	if len(have) == 1 && !requireHistory {
		return OfferDecision{Add: true, History: have[0].History}
	}
	var known []PeerDirectory
	for _, d := range have {
		switch {
		case d.History != "":
			known = append(known, PeerDirectory{Site: d.Peer.Site, History: d.History})
		case d.Err == nil:
			return OfferDecision{NeedsHistory: true, Reason: "it is checked next"}
		case d.Role == events.Master || requireHistory:
			return OfferDecision{Reason: prose.Sprintf("which directory site %s means is not known yet: %s", d.Peer.Site, d.Err), NeedsAction: true}
		}
	}
	history, err := ChooseHistory(name, "", known)
	if err != nil {
		return OfferDecision{Reason: prose.Of(err), NeedsAction: true}
	}
	return OfferDecision{Add: true, History: history}
}

// classifyTaken decides on o, the directories that peers have under one name, when the local directory d already has
// that name. No replica is added. The decision says that d already follows, that the peers only have replicas of d, or
// why d is in the way.
func (s *State) classifyTaken(d *Directory, o Offer) OfferDecision {
	switch {
	case d.Removing:
		return OfferDecision{Reason: "the directory here is being removed"}
	case d.IsKept():
		return OfferDecision{Reason: KeptText(d.Name)}
	case s.whyNameIsBlocked(d) != "":
		return OfferDecision{Reason: s.whyNameIsBlocked(d), NeedsAction: true}
	case d.HasEnded():
		return OfferDecision{Reason: "the copy of a removed directory has the name here: `" + hints.Command("mirror", "add", o.Name.String()) + "` renames that, and follows a new one"}
	case d.Intent.Role == events.Slave:
		return OfferDecision{Followed: true}
	}
	primaryAtPeer := slices.ContainsFunc(o.Copies, func(c OfferedCopy) bool { return c.Role == events.Master })
	if !primaryAtPeer {
		return OfferDecision{Own: true}
	}
	_, tree := s.Trees.Containing(o.Name)
	return OfferDecision{Reason: "a directory of this name is primary here", NeedsAction: tree.Followed}
}

// HistoryOf returns the history of a local directory: the ID that all copies of the directory share at all sites. It
// returns "" if the directory does not exist, or if its history is not known yet.
func (s *State) HistoryOf(id events.DirectoryID) string {
	v := newView(s, id, 0, "")
	if v == nil || v.owner.forgotten {
		return ""
	}
	if h := v.history(); h != "" || !s.Trees.Local[id].Created {
		return h
	}
	return string(id) // the journal service names a new directory's history after its ID
}

// describeOffer returns the rows of `mirror available` for the directories that peers have under one name. There is one
// row for each peer that is a primary, or a single row if no peer is. It returns nothing if the peers only have
// replicas of this site's own directory.
func (s *State) describeOffer(o Offer) []api.AvailableDirectory {
	decision := s.ClassifyOffer(o)
	if decision.Own {
		return nil
	}
	row := api.AvailableDirectory{
		Directory: o.Name.String(), Followed: decision.Followed, Reason: decision.Reason, RemovedHere: decision.RemovedHere,
	}
	if decision.Add {
		row.Reason = "it is followed in a moment"
	}
	if at, tree := s.Trees.Containing(o.Name); tree.Followed {
		row.Tree = api.TreeName(at)
	}
	self := s.Site.Name
	// A pool that follows another pool of this site does so under a site name of its own.
	if p := s.Pools[o.Name.Pool]; p != nil && p.CopyOf != "" {
		_, self = events.CopyPeer(s.Site.UUID, self, o.Name.Pool)
	}

	localHistory := s.HistoryOf(s.Names[o.Name])
	var rows []api.AvailableDirectory
	for _, d := range o.Copies {
		if d.Role != events.Master {
			continue
		}
		primaryRow := row
		primaryRow.Site = d.Peer.Site
		if decision.Followed && differ(localHistory, d.History) {
			primaryRow.Followed = false
			primaryRow.Reason = "another directory of this name is followed here"
		}
		primaryRow.Followers = o.followers(d.History, primaryRow.Followed, self)
		rows = append(rows, primaryRow)
	}
	if rows == nil {
		row.Followers = o.followers("", row.Followed, self)
		rows = append(rows, row)
	}
	return rows
}

// differ reports whether two histories are both known and different.
func differ(a, b string) bool { return a != "" && b != "" && a != b }

// followers returns the sorted names of the sites that, according to the peers, have a replica of the directory with
// the given history ID. An unknown history, on either side, counts as a match. self, the name of this site, is included
// if followedHere is set.
func (o Offer) followers(history string, followedHere bool, self string) []string {
	sites := []string{}
	if followedHere {
		sites = append(sites, self)
	}
	for _, d := range o.Copies {
		if differ(history, d.History) {
			continue
		}
		if d.Role == events.Slave {
			sites = append(sites, d.Peer.Site)
		}
		sites = append(sites, d.Followers...)
	}
	slices.Sort(sites)
	return slices.Compact(sites)
}

// Disputed reports whether several sites are primary under the name.
func (o Offer) Disputed() bool {
	primaries := 0
	for _, d := range o.Copies {
		if d.Role == events.Master {
			primaries++
		}
	}
	return primaries > 1
}

// OffersOf groups the directories that the peers have listed for a pool into offers, one for each name, sorted by path.
// Peers are not trusted, so it drops directories with an invalid path or ID or of another pool, and clears invalid
// history IDs and follower names.
func OffersOf(pool string, listings []*Listing) []Offer {
	found := map[string]int{} // the index in offers, by path
	var offers []Offer
	for _, listing := range listings {
		for _, d := range listing.Directories {
			name, err := CheckName(events.DirectoryName{Pool: pool, Path: d.Path})
			if err != nil || name.Path != d.Path {
				continue
			}
			if d.Pool != listing.Peer.There(name).Pool || !IsID(string(d.ID)) {
				continue
			}
			if !IsID(d.History) {
				d.History = ""
			}
			d.Followers = slices.DeleteFunc(d.Followers, func(site string) bool { return events.CheckName(site) != nil })

			i, known := found[d.Path]
			if !known {
				i = len(offers)
				found[d.Path] = i
				offers = append(offers, Offer{Name: name})
			}
			offers[i].Copies = append(offers[i].Copies, OfferedCopy{SharedDirectory: d, Peer: listing.Peer})
		}
	}
	slices.SortFunc(offers, func(a, b Offer) int { return strings.Compare(a.Name.Path, b.Name.Path) })
	return offers
}

// Available builds the reply to `mirror available` for a pool: the directories that the peers have, the peers that did
// not reply, and the trees of paths that this site follows as a whole.
func (s *State) Available(pool string, offers []Offer, listings []*Listing) api.Available {
	out := api.Available{Directories: []api.AvailableDirectory{}, Trees: []api.Tree{}}
	for _, o := range offers {
		out.Directories = append(out.Directories, s.describeOffer(o)...)
	}
	for _, a := range listings {
		if a.Err != nil {
			out.Directories = append(out.Directories, api.AvailableDirectory{Site: a.Peer.Site, Followers: []string{}, Error: prose.Of(a.Err)})
		}
	}
	for _, at := range s.Trees.FollowedRoots(pool) {
		out.Trees = append(out.Trees, s.DescribeTree(at))
	}
	return out
}

// A name does not identify a directory, because each site may create its own under that name. The history ID does, at
// every site that has a copy.

// PeerDirectory is another site's directory with a given name.
type PeerDirectory struct {
	Site    string
	History string // empty if the site does not report one, or has none yet
	Err     error
}

// history returns the history that a replica must follow, or "" while that is unknown.
func (v *view) history() string {
	return cmp.Or(v.d.History, v.s.Measures[v.d.ID].History)
}

// ChooseHistory decides which of the other sites' directories of one name a new replica will follow. It returns that
// directory's history, the ID that all its copies share. If from names a site, that site's directory is chosen.
// Otherwise all known histories must be the same, or an error asks the operator to choose. An empty result means that
// the replica follows the first directory that it finds.
func ChooseHistory(name events.DirectoryName, from string, have []PeerDirectory) (history string, err error) {
	if from != "" {
		return historyAtSite(name, from, have)
	}
	known := slices.DeleteFunc(slices.Clone(have), func(n PeerDirectory) bool { return n.History == "" })
	if len(known) == 0 {
		return "", nil
	}
	var sites []string // the first site, and those whose history differs from that site's
	for _, n := range known {
		if n.History != known[0].History || len(sites) == 0 {
			sites = append(sites, n.Site)
		}
	}
	if len(sites) > 1 {
		return "", fault.New(fault.Busy, "sites %s have different directories %s: say which one is meant (`%s`)",
			strings.Join(sites, " and "), name, hints.Command("mirror", "add", "--from", sites[0], name.String()))
	}
	if len(known) < len(have) { // a site that did not reply may have a different directory
		return "", nil
	}
	return known[0].History, nil
}

// historyAtSite returns the history ID that one site has reported for its directory of a name. It fails if the site is
// not in have, or could not be queried.
func historyAtSite(name events.DirectoryName, site string, have []PeerDirectory) (history string, err error) {
	i := slices.IndexFunc(have, func(n PeerDirectory) bool { return n.Site == site })
	switch {
	case i < 0:
		return "", fault.New(fault.NotFound, "no site %q that can be followed has a directory %s", site, name)
	case have[i].Err != nil:
		return "", fault.New(fault.NotReady, "the directory %s at site %s cannot be identified: %w", name, site, have[i].Err)
	}
	return have[i].History, nil
}
