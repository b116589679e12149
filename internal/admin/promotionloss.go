package admin

import (
	"cmp"
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/surplus"
)

// MoreAtText explains [Loss.MoreAt].
func MoreAtText(site string) string {
	return "site " + site + " answers and has changes that this site lacks, so a fail-over there loses less"
}

// SynchronousText explains [Loss.Synchronous].
func SynchronousText(primary string) string {
	return "every flushed write is here, unless synchronous mirroring was changed at site " + primary + " since it was last heard"
}

// NotCovered says why a loss may be greater than its figures.
type NotCovered struct {
	// Clocks is set if the period rests on the time of day, so that a wrong clock can make it too short.
	Clocks bool `json:"wrong_clocks,omitempty"`
	// Sites are the third sites that are primary, or have not answered. What they wrote as a second primary is not counted.
	Sites []string `json:"sites,omitempty"`
}

// IsZero reports whether the figures are an upper bound.
func (n NotCovered) IsZero() bool { return !n.Clocks && len(n.Sites) == 0 }

// Texts returns a sentence for each reason why the loss may be greater than its figures.
func (n NotCovered) Texts() (texts []string) {
	if n.Clocks {
		texts = append(texts, "the period of lost writes is computed from the time of day, and may be too short if a clock was wrong")
	}
	for _, site := range n.Sites {
		texts = append(texts, "if site "+site+" is primary too, its writes are lost too, and are not counted")
	}
	return texts
}

// OtherCopies is what the peers of a site answer before it is promoted by force.
type OtherCopies struct {
	// Better is the copy that the promotion would pass over: a primary, or else the replica that has the most, if that is
	// more than here. It is zero if there is none.
	Better api.PeerCopy
	// MayWrite are the peers that are primary of a directory of this name, or have not answered.
	MayWrite []string
}

// AskPeers asks the other sites about their copies of a directory, before the directory is promoted here by force. The
// result says whether another site has a better copy, and which sites may be accepting writes. If the only peer is the
// lost primary, AskPeers does not wait for its answer, and the result is empty. With an error, MayWrite is still set if
// the peers are known.
func (c *Client) AskPeers(ctx context.Context, d api.Directory) (others OtherCopies, _ error) {
	status := func() (api.Status, error) {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Loss)
		defer cancel()
		return api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
	}
	peers, err := api.PeerList.Call(ctx, c, api.Pool{Pool: d.Pool})
	peers = slices.DeleteFunc(peers, func(p api.Peer) bool { return p.URL == "" || p.SameSite })
	if len(peers) == 0 {
		return others, err
	}

	others.MayWrite = lists.Map(peers, func(p api.Peer) string { return p.Site })
	here, err := status()
	if err != nil || here.Stream == "" { // there is no position to compare
		return others, err
	}
	onlyPeerIsPrimary := len(peers) == 1 && cmp.Or(here.Primary, here.LastPrimary, peers[0].Site) == peers[0].Site
	if onlyPeerIsPrimary {
		return OtherCopies{}, nil
	}

	copies, err := api.MirrorPeers.Call(ctx, c, events.DirectoryName{Pool: d.Pool, Path: d.Path})
	if err != nil {
		return others, err
	}
	knownNotToWrite := func(site string) bool {
		p, asked := lists.Find(copies, func(p api.PeerCopy) bool { return p.Site == site })
		// The primary of a namesake counts too, because guests find their disks by name.
		writes := p.Role == events.Master && !p.Replaced
		return asked && p.Error == "" && !writes
	}
	others.MayWrite = slices.DeleteFunc(others.MayWrite, knownNotToWrite)

	if here, err = status(); err != nil { // this site's copy may have caught up while the peers answered
		return others, err
	}
	others.Better = bestCopy(copies, here.Position)
	// The positions of diverged histories may not show which site has more, but a replaced primary may know it.
	if replaced := here.Replaced; others.Better.Site == "" && replaced != nil && replaced.MoreAt != nil {
		others.Better, _ = lists.Find(copies, func(p api.PeerCopy) bool { return p.Site == replaced.MoreAt.Site })
	}
	return others, nil
}

// bestCopy returns the other site's copy that is a better choice than promoting this site's copy, whose journal ends at
// here. That is a primary that accepts writes, or else the most advanced copy that has changes which this site lacks.
// The result is zero if there is no such copy.
func bestCopy(copies []api.PeerCopy, here events.Mark) (best api.PeerCopy) {
	for _, p := range copies {
		// A copy at a later position but with fewer entries has the history of a newer primary. A copy at a later
		// position with equally many entries has only a further claim, and no further changes.
		ofNewerPrimary := p.Position.Position > here.Position && p.Position.Entries < here.Entries
		more := p.Position.Entries > here.Entries || ofNewerPrimary
		switch {
		case p.TakesWrites():
			return p
		case p.Replaced && p.Position.Position < here.Position: // an earlier promotion has given up this copy's changes
		case !p.Other && more && p.Position.Position > best.Position.Position:
			best = p
		}
	}
	return best
}

// With adds the other sites' answers from [Client.AskPeers] to the loss of a forced promotion, and returns l. here is
// the end of this site's journal. With names the third sites whose writes the loss does not count. If another site's
// replica has more changes than this site, With also names that site, and raises the loss to at least the difference.
func (l *Loss) With(others OtherCopies, here events.Mark) *Loss {
	if l.Site != "" { // Site is the former primary; without it, the loss has no figures to qualify
		l.NotCovered.Sites = slices.DeleteFunc(slices.Clone(others.MayWrite), func(site string) bool { return site == l.Site })
	}
	better := others.Better
	if there := better.Position; better.IsPassive() && !there.Same(here) {
		l.MoreAt = better.Site
		l.Synchronous = false
		l.Entries = max(l.Entries, there.Entries-min(here.Entries, there.Entries))
		l.Bytes = max(l.Bytes, there.Bytes-min(here.Bytes, there.Bytes))
	}
	return l
}

// Journal names a directory's journal at a site.
type Journal struct {
	Site   *Client
	Stream string
}

func (j Journal) open(ctx context.Context) (*bus.Log, error) {
	b, err := j.Site.Connect()
	if err != nil {
		return nil, err
	}
	return b.ExistingLog(ctx, j.Stream)
}

// DeductShared reduces the loss of discarding one of two diverged journals by the writes that both journals contain.
// givenUp is the journal to discard, and kept is the other one. They diverged after the position common, and givenUp
// reaches to end. If the journals cannot be compared, the loss stays as it is.
func (l *Loss) DeductShared(ctx context.Context, givenUp, kept Journal, common, end events.Position) {
	ours, err := givenUp.open(ctx)
	if err != nil {
		return
	}
	theirs, err := kept.open(ctx)
	if err != nil {
		return
	}
	s := surplus.Find(ctx, ours, theirs, common, end, l.Bytes)
	switch {
	case s == nil: // the journals could not be compared
	case s.Entries == 0: // the other side has all of the writes
		l.Entries = 0
		l.Bytes = 0
		l.Seconds = 0
	case s.SharedBytes > 0 && s.SharedBytes < l.Bytes:
		l.Entries = s.Entries
		l.Bytes -= s.SharedBytes
	}
}
