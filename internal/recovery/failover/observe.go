package failover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// peer is a site that this one can follow.
type peer struct {
	api.Peer
	client *admin.Client // nil without an operator's access
	// others are the addresses of its other peers.
	others string
	// mirroringOff is as in [Goal].
	mirroringOff bool
}

func (p *peer) place() hints.Place { return hints.Place{Site: p.Site, URL: p.URL, Pool: p.RemotePool} }

// nameOf returns a directory's name at the peer.
func (p *peer) nameOf(name events.DirectoryName) events.DirectoryName {
	return events.DirectoryName{Pool: cmp.Or(p.RemotePool, name.Pool), Path: name.Path}
}

func (p *peer) scopeOf(s admin.Scope) admin.Scope {
	return admin.Scope{DirectoryName: p.nameOf(s.DirectoryName), Tree: s.Tree}
}

// side is one site's copy of a directory, or zero if the site has none. Without a client only the role is known.
type side struct {
	api.Directory
	status api.Status // zero unless its host has answered
	// noJournalService is set if the only copy is at a node that cannot host a primary.
	noJournalService bool
	readAt           time.Time // when the status arrived
	fullLog          string    // see [fullLog]
}

func (s *side) exists() bool  { return s.Role != "" }
func (s *side) primary() bool { return s.Role == events.Master }
func (s *side) drill() bool   { return s.DrillSince != 0 }

// open reports whether a host has the copy open in the role that policy has given it.
func (s *side) open() bool {
	hasJournal := s.status.Stream != "" || replaced(s)
	return s.State == overview.Mapped && s.status.Role == s.Role && hasJournal
}

func (s *side) empty() bool { return s.status.Contents != nil && s.status.Contents.Images == 0 }

// gateways returns the clients of the copy that have an image open, or were evicted. It omits the client with which a
// command writes a guest's record. That client serves no guest, and still seems connected just after its command was
// killed.
func (s *side) gateways() []api.ClientSummary {
	if s.status.Contents == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.status.Contents.Gateways), func(c api.ClientSummary) bool {
		idle := c.Images == 0 && c.State != api.ClientEvicted
		return idle || c.Name == record.ClientName
	})
}

// problem says why a copy is not as it should be.
func (s *side) problem() prose.Text {
	return cmp.Or(s.status.Error, s.Error, prose.Plain(s.Reason), prose.Sprintf("it is %s", cmp.Or(s.status.State, "being opened")))
}

// limitNote returns the words that add a replica's bandwidth limit to the reason for a wait, or "" if it has none. Such a
// wait never ends if guests write faster than the limit.
func (s *side) limitNote() string {
	if s.Limit == 0 {
		return ""
	}
	return "; `mirror set --bandwidth` limits it to " + quantity.Size(s.Limit) + "/s"
}

// pair is a directory at this site, and at the peer that matters for it: its primary, if there is one.
type pair struct {
	name        events.DirectoryName
	here, there side
	peer        *peer
	// copies has the copy of each peer that has one.
	copies map[*peer]side
	// rival is a second peer at which the directory is primary, and not replaced.
	rival string
	// recreated is a peer that has removed the directory here, and is primary of a new one. Only a fail-back looks for it.
	recreated *peer
	// removal is set if the primary has removed the directory, and the copy here has not ended. isNeeded is set with it if
	// the caller would start a guest of the directory.
	removal  *events.DirectoryEnd
	isNeeded bool
	// excluded is set if an operator has said that this site is not to follow it.
	excluded bool
	// silent names a peer that gives no answer, with the cause. It could be primary.
	silent prose.Text
	// peerIsSilent is set if this site cannot reach peer, which may still answer the operator.
	peerIsSilent bool
	// lacksServer is set if this site cannot create a journal until a node returns.
	lacksServer bool
	standbys    standbys
}

// view is what one round sees.
type view struct {
	pairs  []*pair // by name
	trees  []api.Tree
	silent prose.Text          // as in each pair
	disks  map[string]api.Disk // of this site, by node
}

// listing is the part of a scope that one site has.
type listing struct {
	sides map[string]side // by path
	disks map[string]api.Disk
	err   error
	// lacksServer is as in [pair].
	lacksServer bool
}

// list returns the directories that one site has in a scope, with their statuses and the state of the site's disks. It
// needs only one request for each host, however many directories there are.
func list(ctx context.Context, c *admin.Client, scope admin.Scope) listing {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if err != nil {
		return listing{err: err}
	}
	directories, err := api.DirectoryList.Call(ctx, c, api.PoolFilter{Pool: scope.Pool})
	if err != nil {
		return listing{err: err}
	}
	b, err := c.Connect()
	if err != nil {
		return listing{err: err}
	}

	reports := overview.FetchReports(ctx, b.Conn(), site.Instances, false)
	l := listing{sides: map[string]side{}, disks: reports.Disks}
	readAt := time.Now()
	if b.Conn().ConnectedClusterName() != "" {
		// Each running node reports one disk. An error is ignored, because a host makes the same check before it gives up
		// a journal.
		l.lacksServer, _ = b.LacksServer(ctx, len(reports.Disks))
	}
	full := fullLog(ctx, api.ToSite(b.Conn()), reports.Disks)

	for _, d := range directories {
		if scope.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) {
			canHostPrimary := func(i api.Instance) bool {
				return i.Service == events.ServiceJournal && (i.Node == d.Node || d.Cluster != nil)
			}
			l.sides[d.Path] = side{
				Directory: d, status: reports.Statuses[d.ID].Status, readAt: readAt, fullLog: full,
				noJournalService: !slices.ContainsFunc(site.Instances, canHostPrimary),
			}
		}
	}
	return l
}

// fullLog returns a description of the disk that is too full for a site's NATS to record any change, or "". It asks the
// NATS server only if no node has room. The answer comes from a single server, and a cluster in which other nodes have
// room can do without that server.
func fullLog(ctx context.Context, site api.Target, disks map[string]api.Disk) string {
	for _, d := range disks {
		if (diskspace.Store{Free: d.FreeBytes, Reserve: d.ReserveBytes}).Admits(diskspace.Recovery) {
			return ""
		}
	}
	info, _ := api.LogInfo.Call(ctx, site, api.Nothing{}) // only an embedded NATS server replies, so an error is normal
	return info.FullDisk
}

// read returns one site's copy of a directory with its status, or the zero value if the site has no such directory.
func read(ctx context.Context, c *admin.Client, name events.DirectoryName) (side, error) {
	d, err := c.Resolve(ctx, name)
	if err != nil {
		return side{}, fault.Ignore(fault.NotFound, err)
	}
	status, _ := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{}) // without a status, the copy counts as not open
	return side{Directory: d, status: status, readAt: time.Now()}, nil
}

// observe reads the scope's directories at this site and at its peers, and stores the result in m.view. A peer that
// does not answer is recorded as silent, and is no error.
func (m *Move) observe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	var asking sync.WaitGroup
	var err error
	// A forced move asks the peers only at the first call, so that it waits for a dead site only once.
	if !m.Force || m.theirs == nil {
		ctx, cancel := m.withPeerTimeout(ctx)
		defer cancel()
		m.theirs = make([]listing, len(m.peers))
		asking.Go(func() { m.available, err = m.fetchAvailable(ctx) })
		for i, p := range m.peers {
			if p.client != nil {
				asking.Go(func() { m.theirs[i] = list(ctx, p.client, p.scopeOf(m.Scope)) })
			}
		}
	}
	ours := list(ctx, m.Here, m.Scope)
	asking.Wait()
	if err := cmp.Or(ours.err, err); err != nil {
		return fmt.Errorf("site %s cannot be read: %w", m.site, err)
	}

	m.view = combine(m.Scope, ours, m.peers, m.theirs, m.available)
	m.observeReplaced(ctx)
	m.observeStandbys(ctx)
	m.observeRemovals(ctx)
	return m.observeNamesakes(ctx)
}

// checkQuorum returns an error if this is a dry run and this site has no quorum. The nodes of such a site answer with
// what they knew last, so the dry run could wrongly pass. A real run waits for the quorum instead.
func (m *Move) checkQuorum(ctx context.Context) error {
	if !m.DryRun {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	site, _ := api.SiteInfo.Call(ctx, m.Here, api.Nothing{}) // observe reports a site that does not answer
	if site.NoQuorum {
		return fault.New(fault.NoQuorum, "this site has no quorum, so it can promote nothing: see `%s`", hints.Command("status"))
	}
	return nil
}

// observeMirroring records at which sites the mirroring of the pool is turned off. It does nothing in a forced move,
// which needs no mirroring.
func (m *Move) observeMirroring(ctx context.Context) {
	if m.Force {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	isOff := func(c *admin.Client, pool string) bool {
		pools, _ := api.PoolList.Call(ctx, c, api.Nothing{}) // observe reports a site that does not answer
		return slices.ContainsFunc(pools, func(p api.Pool) bool { return p.Pool == pool && !p.Mirroring })
	}
	m.mirroringOff = isOff(m.Here, m.Scope.Pool)
	for _, p := range m.peers {
		p.mirroringOff = p.client != nil && isOff(p.client, p.scopeOf(m.Scope).Pool)
	}
}

// fetchAvailable returns the directories that this site sees at its peers. A forced move can do without them, so if the
// request fails there, every peer is listed as unreachable and no error is returned.
func (m *Move) fetchAvailable(ctx context.Context) (api.Available, error) {
	available, err := api.MirrorAvailable.Call(ctx, m.Here, api.PoolFilter{Pool: m.Scope.Pool})
	if err == nil || !m.Force {
		return available, err
	}
	silent := func(p *peer) api.AvailableDirectory {
		return api.AvailableDirectory{Site: p.Site, Error: prose.Of(err)}
	}
	return api.Available{Directories: lists.Map(m.peers, silent)}, nil
}

// combine matches the directories of all sites by path. Each resulting pair has this site's copy and the copy of the
// peer that matters most, usually the primary. ours is this site's listing. theirs has a listing for each peer, which
// is empty if the move has no access to that peer (no client). available is what this site itself sees of its peers.
func combine(scope admin.Scope, ours listing, peers []*peer, theirs []listing, available api.Available) view {
	pairs := map[string]*pair{}
	silent := prose.Text("")
	pairAt := func(path string) *pair {
		if pairs[path] == nil {
			pairs[path] = &pair{
				name: events.DirectoryName{Pool: scope.Pool, Path: path}, here: ours.sides[path], peer: peers[0], copies: map[*peer]side{},
			}
		}
		return pairs[path]
	}

	// This site's directories start with the peer that they follow, or followed last.
	for path, s := range ours.sides {
		last, _ := lists.Find(peers, func(p *peer) bool { return p.Site == cmp.Or(s.status.Primary, s.status.LastPrimary) })
		pairAt(path).peer = cmp.Or(last, peers[0])
	}

	// Add the copies of the peers that have a client.
	for i, p := range peers {
		if err := theirs[i].err; err != nil {
			silent = prose.Sprintf("site %s does not answer (%s)", p.Site, err)
		}
		for path, s := range theirs[i].sides {
			pairAt(path).consider(p, s)
		}
	}

	// Add what this site knows of its peers. For a peer without a client, that is the only source.
	for _, row := range available.Directories {
		if row.Directory == "" { // such a row stands for a peer that does not answer
			silent = prose.Sprintf("this site cannot reach site %s (%s)", row.Site, row.Error)
		}
		name, err := admin.ParseDirectory(row.Directory)
		if err != nil || !scope.Has(name) {
			continue
		}
		d := pairAt(name.Path)
		outsideItsTree := row.Tree == "" && covers(available.Trees, name)
		d.excluded = row.RemovedHere || outsideItsTree
		for _, p := range peers {
			switch {
			case p.client != nil:
			case p.Site == row.Site:
				d.consider(p, side{Directory: api.Directory{Role: events.Master}})
			case slices.Contains(row.Followers, p.Site):
				d.consider(p, side{Directory: api.Directory{Role: events.Slave}})
			}
		}
	}

	v := view{silent: silent, trees: available.Trees, disks: ours.disks}
	for _, path := range slices.Sorted(maps.Keys(pairs)) {
		pairs[path].silent = silent
		pairs[path].lacksServer = ours.lacksServer
		pairs[path].peerIsSilent = isUnreachable(available, pairs[path].peer.Site)
		v.pairs = append(v.pairs, pairs[path])
	}
	return v
}

// isUnreachable reports whether this site cannot reach another. The row for such a site has no directory.
func isUnreachable(available api.Available, site string) bool {
	return slices.ContainsFunc(available.Directories, func(row api.AvailableDirectory) bool {
		return row.Site == site && row.Directory == ""
	})
}

// The ranks of a peer's copy. A pair's other side is the copy with the highest.
const (
	rankMissing   = iota
	rankUnrelated // a drill, an ended replica or a namesake
	rankReplica
	rankReplaced
	rankDemoted
	rankWriter
)

// rank says how much a peer's copy matters for the directory here.
func (p *pair) rank(s *side) int {
	switch {
	case !s.exists():
		return rankMissing
	case s.drill() || s.ended() || unrelated(&p.here, s):
		return rankUnrelated
	case s.takesWrites():
		return rankWriter
	case s.status.Demoted:
		return rankDemoted
	case s.primary():
		return rankReplaced
	}
	return rankReplica
}

// consider records s, the copy that the given peer has. It makes s the pair's other side (p.there) if s matters more
// for the move than the present other side. If the copy that is not chosen takes writes too, its site is recorded as
// the rival, a second primary.
func (p *pair) consider(at *peer, s side) {
	p.copies[at] = s
	// If the other side so far is unrelated to the directory here, a primary is preferred to it, because the primary
	// of a namesake matters more than its replica.
	overNamesake := p.rank(&p.there) == rankUnrelated && s.primary() && !s.drill()
	if p.rank(&s) > p.rank(&p.there) || overNamesake {
		// After the swap, at and s are the peer and the copy that are not chosen.
		p.peer, at = at, p.peer
		p.there, s = s, p.there
	}
	if s.takesWrites() && p.rank(&s) > rankUnrelated {
		p.rival = at.Site
	}
}

// unrelated reports whether two copies are known to share only their name.
func unrelated(a, b *side) bool {
	return a.status.History != "" && b.status.History != "" && a.status.History != b.status.History
}

// covers reports whether one of the trees contains a name.
func covers(trees []api.Tree, name events.DirectoryName) bool {
	return slices.ContainsFunc(trees, func(t api.Tree) bool {
		tree, err := admin.ParseScope(t.Tree)
		return err == nil && tree.Has(name)
	})
}
