package gateway

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
)

// queryTimeout bounds a request that is served from memory.
const queryTimeout = time.Second

// reconnectIfSilent switches from an unresponsive server to another, sooner than the NATS client would.
func (s *site) reconnectIfSilent() {
	if nc, err := s.connection(); err == nil && nc.FlushTimeout(queryTimeout/2) != nil {
		_ = nc.ForceReconnect() // fails only for a closed connection
	}
}

// identity returns the site's name and UUID, or its address in place of both while it has not told them.
func (s *site) identity() api.Identity {
	if s.conn.Load() != nil && s.pin.Site().UUID != "" {
		return s.pin.Site()
	}
	return api.Identity{Name: redact.URL(s.URL), UUID: redact.URL(s.URL)}
}

// resolve returns the id of a directory, if it is primary at the site.
func (s *site) resolve(ctx context.Context, nc *nats.Conn, name events.DirectoryName) (events.DirectoryID, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	d, err := api.DirectoryResolve.Call(ctx, api.ToSite(nc), name)
	switch {
	// The policy service that has refused lacks a quorum, so its state may be outdated. The majority of the nodes may
	// have created the directory meanwhile.
	case api.IsStale(err):
		return "", fault.New(fault.NoQuorum, "%s", err)
	case err == nil && d.Role != events.Master:
		return "", fault.New(fault.NotPrimary, "%s is not primary at %s", name, redact.URL(s.URL))
	}
	return d.ID, err
}

// callOwner runs call with the address of a directory's owner. *id is the directory's last known id at the site, or
// empty. If it is empty, or no owner responds at that id, callOwner asks the policy service for the current id, stores
// it in *id, and runs call with that. Policy is asked only then, because it may itself be down.
func (s *site) callOwner(
	ctx context.Context, nc *nats.Conn, name events.DirectoryName, id *events.DirectoryID, call func(owner api.Target) error,
) (err error) {
	if *id != "" {
		if err := call(api.ToHost(nc, *id)); !rpc.IsNoResponder(err) {
			return err
		}
	}
	if *id, err = s.resolve(ctx, nc, name); err != nil {
		return err
	}
	if err = call(api.ToHost(nc, *id)); rpc.IsNoResponder(err) {
		return unopenedError{fault.New(fault.NotReady, "no node has %s open", name)}
	}
	return err
}

// images returns the full names of the images in the directories that are primary at the site. A directory whose owner
// does not reply is left out.
func (s *site) images(ctx context.Context) (names []string, err error) {
	nc, err := s.connection()
	if err != nil {
		return nil, err
	}
	all, err := api.DirectoryList.Call(ctx, api.ToSite(nc), api.PoolFilter{})
	for _, d := range all {
		if d.Role != events.Master {
			continue
		}
		for _, image := range imagesOf(ctx, nc, d.ID) {
			for _, name := range image.Names {
				names = append(names, events.DirectoryName{Pool: d.Pool, Path: d.Path}.Join(name))
			}
		}
	}
	return names, err
}

// imagesOf lists the images of a directory, through another node if the connection's does not reach its owner.
func imagesOf(ctx context.Context, nc *nats.Conn, id events.DirectoryID) []api.Image {
	images, err := api.ImageList.Call(ctx, api.ToHost(nc, id), api.Nothing{})
	if !rpc.IsNoResponder(err) {
		return images
	}
	for other := range detour.Others(ctx, nc) {
		if images, err = api.ImageList.Call(ctx, api.ToHost(other.Conn, id), api.Nothing{}); err == nil {
			break
		}
	}
	return images
}

// otherSitesTimeout is how long a new link waits for the other sites after one has answered as the primary.
const otherSitesTimeout = 3 * time.Second

// candidate is a site's answer to a probe.
type candidate struct {
	url        string
	site       api.Identity
	err        error // why the site cannot be served
	state      api.AttachState
	promotions []events.Tag
	served     bool // the client has served this history before
	// lastCommon is the last position that both the site and the client have, or zero if the site has all that the client
	// has seen.
	lastCommon events.Position
	// undisputed is set with err if the site lacks what the client has served, although all its peers follow it.
	undisputed bool
	// followed is set if all peers follow the site. replaceable is set if they do not, and it was not promoted by force.
	followed, replaceable bool
	outdatedBy            string // see [api.AttachReply]
}

// isSilent reports whether the site has not said what it has under the directory's name.
func (c candidate) isSilent() bool {
	return c.err != nil && !slices.Contains([]fault.Code{fault.NotFound, fault.NotPrimary, fault.SplitBrain}, fault.CodeOf(c.err))
}

// supersedes reports whether the candidate site's primary was promoted over another primary, whose state is other. That
// is so if both have the same history, the candidate's promotion is later, and the candidate's past includes the other
// primary's promotion.
func (c candidate) supersedes(other api.AttachState) bool {
	if c.state.History != other.History || c.state.Promotion <= other.Promotion || len(c.promotions) == 0 {
		return false
	}
	// A copy cannot list the promotions before its oldest tag.
	return other.Promotion < c.promotions[0] || slices.Contains(c.promotions, other.Promotion)
}

// beats reports whether the client may serve the directory from the candidate site, although the site other is primary
// too. Of two unrelated directories, the client may serve only the one that it has served before. Within one history,
// the candidate must stem from the same promotion as other, or have been promoted over other.
func (c candidate) beats(other candidate) bool {
	if c.state.History != other.state.History {
		return c.served && !other.served
	}
	return c.state.Promotion == other.state.Promotion || c.supersedes(other.state)
}

// elect decides which site a client uses if a directory is primary at several. all has each site's answer to a probe; a
// nil err means that the site is primary. The winner is a primary that may be served despite each of the others, for
// example because it was promoted over them. elect sets err on the primaries that lose. It returns a split brain if
// there is no winner.
func elect(all []candidate, name events.DirectoryName) error {
	primaries := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return c.err != nil })
	if len(primaries) < 2 {
		return nil
	}
	beatsAll := func(c candidate) bool {
		for _, other := range primaries {
			if !c.beats(other) {
				return false
			}
		}
		return true
	}
	i := slices.IndexFunc(primaries, beatsAll)
	if i < 0 {
		urls := lists.Map(primaries, func(c candidate) string { return c.url })
		return fault.New(fault.SplitBrain, "%s is primary at %d sites, and none was promoted over the others: demote all but one of %s",
			name, len(primaries), strings.Join(urls, " and "))
	}

	winner := primaries[i]
	for i, c := range all {
		if c.err == nil && !c.beats(winner) {
			all[i].err = fault.New(fault.SplitBrain, "the primary of %s at %s gives way to that at %s", name, c.url, winner.url)
		}
	}
	return nil
}

// lonePrimary returns the index of a site that has the directory's only primary, but has refused the client with a
// split brain. all has each site's answer. Every other site must have answered that it has a replica or no such
// directory, and at least one must have a replica. Otherwise lonePrimary returns -1.
func lonePrimary(all []candidate) int {
	codes := lists.Map(all, func(c candidate) fault.Code { return fault.CodeOf(c.err) })
	if !slices.Contains(codes, fault.NotPrimary) { // no other site has a copy
		return -1
	}
	primary := slices.Index(codes, fault.SplitBrain)
	for i, code := range codes {
		if i != primary && code != fault.NotPrimary && code != fault.NotFound {
			return -1
		}
	}
	return primary
}

// isDiscarded reports whether every site has given up the history that the link has served, as happens in a resync.
// refusals has the error with which each site has refused the link. The history is given up if the only primary has
// another history, and confirms that the other sites follow it.
func (l *link) isDiscarded(ctx context.Context, name events.DirectoryName, refusals []candidate) bool {
	site := lonePrimary(refusals)
	if site < 0 {
		return false
	}
	_, reply, err := l.attach(ctx, &route{site: site}, name, api.AttachRequest{Probe: true})
	return err == nil && reply.Undisputed
}

// choose decides at which sites a new link may attach to its directory. It returns one candidate for each site, whose
// err is nil if the site may be used. To decide, it probes all sites, and compares their histories with each other and
// with those that the client has served before. hasLog says that the link has a front log, whose state is in req.
//
// If there is only one site, and its owner can make all necessary checks during the attach, choose skips the probes.
func (l *link) choose(ctx context.Context, name events.DirectoryName, req api.AttachRequest, hasLog bool) ([]candidate, error) {
	served, err := l.readHistories(name)
	if err != nil {
		return nil, err
	}
	// The owner checks the state that the front log presents in req. That is not enough if a power cut has rolled the
	// log back to an earlier promotion than the client has served.
	logIsCurrent := hasLog && served[req.State.History].Promotion <= req.State.Promotion
	nothingToValidate := len(served) == 0 && l.wanted.UUID == ""
	if len(l.sites) == 1 && (logIsCurrent || nothingToValidate) {
		// The zero candidate has no error, so the only site may be used.
		return make([]candidate, 1), nil
	}

	defer l.noteLook()
	all := l.probeAll(ctx, func(ctx context.Context, site int) candidate {
		c := l.probe(ctx, site, name, served)
		if hasLog {
			c.served = c.state.History == req.State.History
		}
		if c.err == nil && !l.wanted.IsIn(c.state.History) {
			c.err = fault.New(fault.SplitBrain, "%s at %s is another directory than the one with image %s", name, c.url, l.wanted.UUID)
		}
		return c
	})
	if i := lonePrimary(all); i >= 0 && all[i].undisputed {
		l.logger.Warn("every site has given up the history that was served last", "directory", name.String(), "primary", all[i].url)
		all[i].err = nil
	}
	l.warnOfNamesakes(name, all)
	if hasLog {
		l.stayWithGuests(all)
	} else {
		all = l.withoutDoubtful(all, name, served)
	}
	return all, elect(all, name)
}

// withoutDoubtful returns the sites' answers with an error for each primary that a new link must not use before another
// site has answered.
func (l *link) withoutDoubtful(all []candidate, name events.DirectoryName, served histories) []candidate {
	return lists.Map(all, func(c candidate) candidate {
		if c.err != nil {
			return c
		}
		c.err = checkUnopened(c, all, name)
		// A volume names its image, and so its directory.
		if rival, found := served.rivalOf(c, all); found && l.wanted.UUID == "" {
			c.err = fault.New(fault.NotReady, "%s at %s is another directory than this client has served, which %s may still have; "+
				"to serve it anyway, run `%s`", name, c.url, rival.url, l.forgetCommand(name))
		}
		return c
	})
}

// probeAll calls probe for all sites at once, and returns the result for each site. If one site is primary, the sites
// that gave no definite answer may be primary too. So probeAll then keeps probing those sites, for up to
// otherSitesTimeout.
func (l *link) probeAll(ctx context.Context, probe func(ctx context.Context, site int) candidate) []candidate {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	startTimeout := sync.OnceFunc(func() { time.AfterFunc(otherSitesTimeout, cancel) })
	all := make([]candidate, len(l.sites))
	decided := make([]bool, len(l.sites))
	for {
		var probing sync.WaitGroup
		for i, s := range l.sites {
			if decided[i] {
				continue
			}
			probing.Go(func() {
				c := probe(ctx, i)
				if c.err == nil {
					startTimeout()
				}
				all[i] = c
				answered := c.err == nil || isPermanent(c.err, false) || fault.CodeOf(c.err) == fault.NotPrimary
				decided[i] = answered || s.down()
			})
		}
		probing.Wait()
		foundPrimary := slices.ContainsFunc(all, func(c candidate) bool { return c.err == nil })
		allDecided := !slices.Contains(decided, false)
		if !foundPrimary || allDecided || !wait.Sleep(ctx, connectDelay) {
			return all
		}
	}
}

// probe asks a site whether a directory is primary there, and with which history. served has the client's last state in
// each history that it has served under that name. The result's err is nil if the client may use the site. A site that
// lacks what the client has served is refused, unless it was promoted over the primary that the client used.
func (l *link) probe(ctx context.Context, site int, name events.DirectoryName, served histories) candidate {
	at := route{site: site}
	query := func(s api.AttachState) (api.AttachReply, error) {
		_, reply, err := l.attach(ctx, &at, name, api.AttachRequest{Probe: true, State: s})
		return reply, err
	}

	// First ask which history the site has.
	began := time.Now()
	reply, err := query(api.AttachState{})
	c := candidate{url: redact.URL(l.sites[site].URL), err: err, state: reply.State, promotions: reply.Promotions}
	if c.isSilent() && time.Since(began) >= queryTimeout {
		l.noteSilence(site)
	}
	c.site = l.sites[site].identity()
	c.followed = reply.Undisputed
	c.replaceable = reply.Level >= events.LevelOutdated && !reply.Undisputed && !reply.Forced
	c.outdatedBy = reply.OutdatedBy
	last, ok := served[c.state.History]
	if err != nil || !ok {
		return c
	}

	// The client has served that history, so ask whether the site has the state in which the client left it.
	c.served = true
	reply, err = query(last.AttachState)
	if reply.Common < last.Seen {
		c.lastCommon = reply.Common
	}
	switch {
	case fault.CodeOf(err) != fault.SplitBrain:
		c.err = err
	case !c.supersedes(last.AttachState):
		c.err = fault.New(fault.SplitBrain, "%s at %s is older than what this client has served (position %v), "+
			"as after a fail-over or a restored backup; to serve it anyway, run `%s`",
			name, c.url, last.Seen, l.forgetCommand(name))
		if c.followed { // all peers follow this primary, so the caller may accept it despite the error
			c.lastCommon, err = findLastCommon(last, query)
			c.undisputed = err == nil
		}
	default: // the site was promoted over the primary that the client has served
		c.lastCommon, c.err = findLastCommon(last, query)
	}
	return c
}

// findLastCommon returns a position up to which a site has the client's writes, for a site that cannot tell where its
// history has diverged from the client's. last has the position of the client's last write to each image.
// findLastCommon presents these positions to the site with query, newest first, until the site accepts one. The result
// is at least 1, which is before all entries, because the caller takes zero to mean that nothing is missing.
func findLastCommon(last history, query func(api.AttachState) (api.AttachReply, error)) (events.Position, error) {
	written := slices.Sorted(maps.Values(last.Written))
	for _, position := range slices.Backward(written) {
		last.Seen = position
		reply, err := query(last.AttachState)
		if fault.CodeOf(err) != fault.SplitBrain {
			return max(1, reply.Common), err
		}
	}
	return 1, nil // before all entries
}
