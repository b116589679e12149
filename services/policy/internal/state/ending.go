package state

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Orphan is a replica that has ended, whose primary no peer claims to be, or whose host has heard of the directory's
// removal. It has all that decides the replica's fate.
type Orphan struct {
	ID      events.DirectoryID
	History string
	Offer   Offer // what the peers have under its name
	// End is the removal that this site or a peer has recorded, or nil.
	End *events.DirectoryEnd
	// EndMayBeOld is set if End is from a peer that has a copy of the directory again.
	EndMayBeOld bool
	// Ending is set if its host has reported that the primary removes the directory.
	Ending bool
	// Host is the status of its copy, or zero if no host has that open.
	Host api.Status
	// Claims are the tags of each of its [Orphan.Primaries] that has answered, oldest first.
	Claims [][]events.TagClaimed
}

// Primaries returns the peers' copies that are primary of the orphan's history.
func (o Orphan) Primaries() []OfferedCopy {
	return slices.DeleteFunc(slices.Clone(o.Offer.Copies), func(c OfferedCopy) bool {
		return c.Role != events.Master || c.History != o.History
	})
}

// isRevived reports whether a peer has brought the orphan's removed directory back, so that the local copy can follow
// again. The tags of that peer's primary must include the local copy's last tag, and a later tag that was claimed by a
// promotion. A higher tag alone proves nothing, because even a replaced primary claims a new tag at each start.
func (o Orphan) isRevived() bool {
	if o.Host.Contents == nil { // no host has the copy open
		return false
	}
	last := o.Host.Position.Position.Tag()
	isLast := func(t events.TagClaimed) bool { return last == 0 || t.Tag == last }
	isLaterPromotion := func(t events.TagClaimed) bool {
		return t.Tag > last && (t.Reason == events.TagForced || t.Reason == events.TagPromoted)
	}
	return slices.ContainsFunc(o.Claims, func(tags []events.TagClaimed) bool {
		return slices.ContainsFunc(tags, isLast) && slices.ContainsFunc(tags, isLaterPromotion)
	})
}

// hasOnlyFormerPrimaries reports whether each peer that lists itself as the orphan's primary has been replaced, and the
// copy has gone on with the successor. That peer then lacks the copy's last tag.
func (o Orphan) hasOnlyFormerPrimaries() bool {
	last := o.Host.Position.Position.Tag()
	isLast := func(t events.TagClaimed) bool { return t.Tag == last }
	mayBePresent := func(tags []events.TagClaimed) bool {
		replaced := len(tags) > 0 && tags[len(tags)-1].Note().ReplacedBy != ""
		return !replaced || slices.ContainsFunc(tags, isLast)
	}
	isPromoting := func(c OfferedCopy) bool { return c.Promoting }
	known := last != 0 && len(o.Claims) == len(o.Primaries())
	return known && !slices.ContainsFunc(o.Claims, mayBePresent) && !slices.ContainsFunc(o.Offer.Copies, isPromoting)
}

// hasPrimary reports whether a peer is, or is becoming, the primary of one of some histories.
func (o Offer) hasPrimary(histories ...string) bool {
	return slices.ContainsFunc(o.Copies, func(c OfferedCopy) bool {
		return (c.Role == events.Master || c.Promoting) && slices.Contains(histories, c.History)
	})
}

// mayEnd reports whether a directory is a replica that nothing else is removing.
func (d *Directory) mayEnd() bool { return d.Intent.Role == events.Slave && !d.Removing && !d.IsKept() }

// PoolsWithReplicas returns the sorted names of the mirrored pools that contain a replica that has not been removed
// here. Only in these pools can a primary's removal of its directory end a replica.
func (s *State) PoolsWithReplicas() (pools []string) {
	for _, d := range s.Directories {
		p := s.Pools[d.Name.Pool]
		mirrored := p != nil && p.Mirroring
		if mirrored && d.mayEnd() && !slices.Contains(pools, d.Name.Pool) {
			pools = append(pools, d.Name.Pool)
		}
	}
	slices.Sort(pools)
	return pools
}

// Orphans returns the replicas of a pool that have ended (their primary has removed the directory), that are about to,
// or for which no peer lists a primary. offers are the peers' directories, grouped and sorted by name as [OffersOf] returns them.
func (s *State) Orphans(pool string, offers []Offer) (all []Orphan) {
	byPath := func(o Offer, path string) int { return strings.Compare(o.Name.Path, path) }
	for id, d := range s.Directories {
		if d.Name.Pool != pool || !d.mayEnd() {
			continue
		}
		o := Orphan{ID: id, History: s.identityOf(d), Offer: Offer{Name: d.Name}, End: d.End(), Ending: s.Measures[id].Ending}
		if i, found := slices.BinarySearchFunc(offers, d.Name.Path, byPath); found {
			o.Offer = offers[i]
		}
		// The "" also matches a primary that reports no history, because that may be this replica's primary. A replica
		// whose own history is not known yet never counts as lacking one.
		lacksPrimary := !o.Offer.hasPrimary(o.History, "") && s.HistoryOf(id) != ""
		if d.HasEnded() || o.Ending || lacksPrimary {
			all = append(all, o)
		}
	}
	return all
}

// DecideEnd returns the next fact for a replica whose directory was removed at its primary, or nil if nothing is due.
// listings are the peers' latest replies to a request for their directories. The fact does one of four things. It lets
// the replica follow again, if a peer has brought the directory back. It removes a replica that is empty. It marks the
// replica as ended. Or it renames an ended replica, to free the name for a peer's new directory.
func (s *State) DecideEnd(o Orphan, listings []*Listing, now events.Instant) (events.Fact, error) {
	d := s.Directories[o.ID]
	if d == nil || !d.mayEnd() || o.End == nil {
		return nil, nil
	}
	if d.Name != o.Offer.Name || s.identityOf(d) != o.History { // the directory has changed since o was built
		return nil, nil
	}

	removedBySuccessor := (o.Host.Ending || d.HasEnded()) && o.hasOnlyFormerPrimaries()
	switch {
	case o.EndMayBeOld && !o.Host.Ending:
		return nil, nil
	case !d.HasEnded() && o.Offer.hasPrimary(""): // a primary that reports no history may be this replica's
		return nil, nil
	case d.HasEnded() && d.Settings.Ended.Kept && len(o.Primaries()) > 0:
		// A peer is the directory's primary again, but the operator chose to keep this copy. Such a copy never follows
		// again, and raises no warning. If it kept its name, the peer's directory would silently have no replica here. So
		// this case goes on to the renaming below.
	case d.HasEnded() && o.isRevived():
		return d.WithEnd(events.DirectoryEnd{}, now), nil
	case o.Offer.hasPrimary(o.History) && !removedBySuccessor:
		return nil, nil
	case !d.HasEnded() && (s.primaryMayLive(o, listings) || o.isApplying(d.Settings)):
		return nil, nil
	case o.Host.Empty && s.mayFree(d, now):
		return &events.DirectoryRemoved{Directory: d.ID, Pool: d.Name.Pool, At: now, Ended: o.End}, nil
	case !d.HasEnded():
		return d.WithEnd(*o.End, now), nil
	}

	// The replica has ended. It is renamed only if a peer's directory would be followed under its name.
	if offer := s.classifyFree(o.Offer); offer.Add || offer.NeedsHistory || offer.NeedsAction {
		return s.Rename(d, now)
	}
	return nil, nil
}

// primaryMayLive reports whether the orphan may still have a primary, although the site o.End.Site has removed the
// directory. That site may have been only a former primary, while the present primary is a peer that did not answer.
// listings has each peer's reply or error.
func (s *State) primaryMayLive(o Orphan, listings []*Listing) bool {
	switch primary := cmp.Or(o.Host.Primary, o.Host.LastPrimary); primary {
	case o.End.Site: // the primary itself has removed it
		return false
	case "", s.Site.Name: // the primary is unknown, so any peer that did not answer may be it
		return slices.ContainsFunc(listings, func(l *Listing) bool { return l.Err != nil })
	default:
		return !slices.ContainsFunc(listings, func(l *Listing) bool { return l.Peer.Site == primary && l.Err == nil })
	}
}

// isApplying reports whether the copy is about to apply its last entries, which may leave it empty.
func (o Orphan) isApplying(settings Settings) bool {
	heldBack := settings.Delay != 0 || settings.Paused
	return o.Host.Ending && o.Host.Applied.Position < o.Host.Position.Position && !heldBack
}

// mayFree reports whether a replica whose directory was removed at its primary, and that its host found empty, may be
// removed automatically. The site must have no data of the directory that the host cannot see, such as a vault, a soft
// master's undelivered writes or an old copy at another node. A replica that an operator chose to keep, or from which a
// clone has yet to be built, stays too.
func (s *State) mayFree(d *Directory, now events.Instant) bool {
	if d.HasEnded() && d.Settings.Retain < 0 { // an operator has turned retention off, and may run further commands on it
		return false
	}
	if d.Settings.Ended.Kept || d.Settings.Retain > 0 || len(d.SoftMasters) > 0 {
		return false
	}
	return len(newView(s, d.ID, now, "").oldCopies()) == 0 && s.CheckNoPendingClones(d) == nil
}
