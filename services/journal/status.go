package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/attach"
)

// status describes the directory. It also queries the log, which refreshes the journal's size.
func (d *directory) status(ctx context.Context) (api.Status, error) {
	od, err := d.current()
	if err != nil || od.writer.LogOutage() != nil {
		return d.localStatus(), nil // the status includes the reason
	}
	ctx, cancel := d.withAnnounceTimeout(ctx)
	defer cancel()
	if _, err = od.Journal.State(ctx); err != nil && !d.replicated() {
		return api.Status{}, err
	}
	s := d.localStatus()
	if errors.Is(err, bus.ErrNoQuorum) { // no write has run into the outage yet
		s.State = string(fault.NoQuorum)
		s.SetError(bus.ErrNoQuorum)
	}
	return s, nil
}

// localStatus describes the directory without querying the log.
func (d *directory) localStatus() api.Status {
	s := d.dir.Status(events.Master)
	s.Primary = d.dir.Service.Node.Site.Name
	s.Owner = s.Primary
	s.Replaceable = d.replacement.latch.Unwritten()
	d.mu.Lock()
	od, full := d.opened, d.full
	s.State = string(d.state)
	if d.err != nil {
		s.SetError(d.err)
		s.FullDisk = diskspace.FullDisk(d.err)
	}
	d.mu.Unlock()
	if !State(s.State).serves() {
		return s
	}

	if compared := d.peerCopies.split(); compared != nil {
		split := *compared
		split.Ours.Users = od.users()
		s.Split = overview.SparingUse(split)
	}
	od.describe(&s, &d.health)

	// A full journal overrides the state, and a lost quorum overrides both.
	frozen := od.Journal.Frozen()
	if full == nil && !errors.Is(frozen, bus.ErrNoQuorum) {
		// No write has failed for lack of space yet, but the journal or the disk may be full already.
		full = cmp.Or(frozen, d.dir.Service.Space.Check(diskspace.Data))
	}
	if full != nil {
		s.State = "full"
		s.SetError(fault.New(fault.NoSpace, "%s", explainFull(full, s.Followers)))
		s.FullDisk = diskspace.FullDisk(full)
	}
	if why := od.writer.QuorumLost(); why != nil {
		s.State = string(fault.NoQuorum)
		s.SetError(why)
	}
	d.describeReplacement(&s, od)
	return s
}

// describe adds the fields that are known only while the directory serves requests.
func (od *openDirectory) describe(s *api.Status, h *health) {
	od.Describe(s)
	s.Tag = od.claim.Load().Tag
	s.Jobs = append(od.jobs.API().Open(), s.Jobs...)
	followers := od.journalFollowers()
	s.Followers = od.describeFollowers(followers, s.Position)
	// Replicas have these conflict images too, but cannot remove them. So it is the primary that reports them.
	host.AddConflicts(s, host.RefusedWrites(od.Store))
	s.Replication = od.replication(followers, s.Position)
	s.Synchronous = od.syncMirror.Describe()
	s.ClientsStatus = od.clientServer.Status()
	for _, c := range od.clientServer.List() {
		summary := api.ClientSummary{ID: c.ID, Name: c.Name, State: c.State, Images: len(c.Open), OneSite: c.OneSite}
		s.Contents.Gateways = append(s.Contents.Gateways, summary)
	}
	err := cmp.Or(h.faultError(), od.local.problem(), duplicateError(followers))
	if err != nil && s.Error == "" {
		s.SetError(err)
	}
}

// describeFollowers describes the followers of a journal that ends at head.
func (od *openDirectory) describeFollowers(known []events.PositionCommitted, head events.Mark) []api.Follower {
	followers := []api.Follower{}
	for _, f := range known {
		followers = append(followers, api.Follower{
			ID:        f.Client,
			Role:      f.Role,
			State:     f.State,
			Position:  f.Mark.Position,
			Entries:   head.Entries - min(f.Mark.Entries, head.Entries),
			Bytes:     head.Bytes - min(f.Mark.Bytes, head.Bytes),
			Seen:      f.At,
			FullDisk:  od.res.peerCopies.fullDiskAt(f.Site),
			SilentFor: od.silentFor(f),
		})
	}
	return followers
}

// silentFor returns for how many seconds a follower of the journal has been silent, if that is unusually long. It is
// zero for the copies at this site, which read the journal without contacting its owner.
func (od *openDirectory) silentFor(f events.PositionCommitted) float64 {
	if f.Site == od.res.deps.Node.Site.UUID {
		return 0
	}
	now := time.Now()
	stats, _ := od.roster.stats(f.Client, now)
	stats = stats.seenAt(od.Heads.Journal().LastSeen(f.Client))
	return stats.silentFor(now, od.timeouts().ReplicaSilence)
}

// journalView returns the object that answers queries about the directory's journal.
func (od *openDirectory) journalView() *host.Journal {
	deps := od.res.deps
	settings := deps.Settings
	lag := deps.Lag.For(deps.JournalBytesMax)
	return &host.Journal{
		Log: od.Journal,
		Info: api.Journal{
			Subject:      events.JournalSubject(deps.Node.Site.Name, od.Dir.ID),
			Durability:   deps.Durability,
			BytesLimit:   uint64(max(deps.JournalBytesMax, 0)),
			FlushBytes:   uint64(settings.FlushBytes),
			FlushSeconds: settings.FlushAge.Seconds(),
			FlushEntries: uint64(settings.FlushEntries),
			Writethrough: settings.WritethroughUntilFlush,
			InFlight:     settings.MaxInFlight,
			PayloadBytes: uint64(settings.PayloadBytes),
			LagBytes:     uint64(lag.Bytes),
			LagSeconds:   lag.Age.Seconds(),
		},
		Condition: func() host.JournalCondition {
			state, cause := od.state.stateAndError()
			return host.JournalCondition{
				State: string(state), Cause: cause, Head: od.Applier.Marks().Logged,
				Followers: od.journalFollowers(),
			}
		},
	}
}

// withCurrentSettings wraps the handlers of queries about the journal, so that their replies show the directory's
// current journal settings, and which followers are silent or never disconnected. By themselves, the handlers report
// the settings that the node was started with.
func (od *openDirectory) withCurrentSettings(handlers []rpc.Handler) []rpc.Handler {
	d, id := od.res, od.Dir.ID
	handlers = api.Amend(api.JournalInfo, id, handlers, func(j *api.Journal) {
		config, _ := d.journalConfig(id)
		_, limit := od.Journal.Size()
		j.BytesLimit = limit
		j.FrontLog = od.front.describe()
		j.FlushBytes = uint64(config.group.FlushBytes)
		j.FlushEntries = uint64(config.group.FlushEntries)
		j.FlushSeconds = config.group.FlushAge.Seconds()
		j.Writethrough = config.group.WritethroughUntilFlush
		j.LagBytes = uint64(config.lag.Bytes)
		j.LagSeconds = config.lag.Age.Seconds()
		if config.override.At == 0 { // the directory has no settings of its own
			return
		}

		applied := od.limit.state.Load()
		j.Settling = applied.bytes != config.bytesMax
		j.LimitRefused = applied.refused
		// The journal does not wait for a site that is no longer a peer, nor for another site of the same name.
		isFormerPeer := func(site, _ string) bool { return !d.followers.Peers.Has(od.Dir.Name.Pool, site) }
		config.override.NeverDisconnect = maps.Clone(config.override.NeverDisconnect)
		maps.DeleteFunc(config.override.NeverDisconnect, isFormerPeer)
		j.Set = new(api.JournalSettingsOf(config.override))
	})

	return api.Amend(api.JournalStatus, id, handlers, func(j *api.JournalState) {
		config, _ := d.journalConfig(id)
		for _, f := range d.followers.Others(id) {
			if i := slices.IndexFunc(j.Followers, func(c api.JournalFollower) bool { return c.ID == f.Client }); i >= 0 {
				j.Followers[i].NeverDisconnect = config.waitsFor(f.Site)
				j.Followers[i].SilentFor = od.silentFor(f)
			}
		}
	})
}

// explainFull describes what writers wait for. It names the follower that lags most, unless the cause is a full disk.
func explainFull(why error, followers []api.Follower) string {
	if disk := diskspace.FullDisk(why); disk != "" {
		return disk + "; writers wait"
	}
	slowest := ""
	lag := uint64(0)
	for _, f := range followers[1:] { // the first is this copy
		if f.State == events.ClientConnected && f.Bytes > lag {
			slowest = f.ID
			lag = f.Bytes
		}
	}
	if slowest == "" {
		return "the journal is full: writers wait until it is trimmed"
	}
	return fmt.Sprintf("the journal is full: writers wait until %s, which lags by %s, has caught up or is removed", slowest, mebibytes(lag))
}

// metrics collects the metrics of the directories at each scrape.
type metrics struct {
	directories                                   func() []*directory
	ready, entries, bytes, unsafe, uncheckpointed *prometheus.Desc
	clients, refused, recovering                  *prometheus.Desc

	mu      sync.Mutex
	written map[events.DirectoryID]written
}

// written counts what was logged in an owned directory. Unlike a mark, it does not decrease when history is given up.
type written struct{ entries, bytes, seenEntries, seenBytes uint64 }

// next returns the counters, increased by what the history has grown since the previous call. mark is the history's
// present end. If the history has shrunk, the counters stay as they are.
func (w written) next(mark events.Mark) written {
	if mark.Entries > w.seenEntries {
		w.entries += mark.Entries - w.seenEntries
	}
	if mark.Bytes > w.seenBytes {
		w.bytes += mark.Bytes - w.seenBytes
	}
	w.seenEntries = mark.Entries
	w.seenBytes = mark.Bytes
	return w
}

// shownStates returns all states that a primary's status can show.
func shownStates() []string {
	all := []string{"full", string(fault.NoQuorum), api.StateReplaced}
	for _, s := range []State{Closed, Opening, Replaying, Flushing, Ready, Importing, Stopping, Closing, Restarting, Failed, Fenced} {
		all = append(all, string(s))
	}
	return all
}

func registerMetrics(reg prometheus.Registerer, directories func() []*directory, statuses func() []api.ReportedStatus) {
	desc := func(name, help string) *prometheus.Desc { return host.Desc(name, help, events.Master) }
	m := &metrics{
		directories:    directories,
		ready:          desc("tidemark_directory_ready", "1 while the directory takes requests at its primary."),
		entries:        desc("tidemark_journal_logged_entries_total", "Entries in the directory's history."),
		bytes:          desc("tidemark_journal_logged_bytes_total", "Bytes of entries in the directory's history."),
		unsafe:         desc("tidemark_journal_unsafe_bytes", "Bytes of entries that are logged and not yet synced."),
		uncheckpointed: desc("tidemark_journal_uncheckpointed_bytes", "Bytes of entries that a restart would replay."),
		clients:        host.Desc("tidemark_clients", "Gateways and programs that the directory knows, by state.", events.Master, "state"),
		refused: desc("tidemark_clients_refused_requests",
			"Requests of the known clients that were refused; refused writes are in conflict images."),
		recovering: desc("tidemark_directory_recovering", "1 while requests wait for clients that may have what the journal lacks."),
		written:    map[events.DirectoryID]written{},
	}
	if reg != nil {
		reg.MustRegister(m, host.NewMetrics(events.Master, shownStates(), statuses, featureGauges()...))
	}
}

// Describe implements [prometheus.Collector].
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.ready, m.entries, m.bytes, m.unsafe, m.uncheckpointed, m.clients, m.refused, m.recovering} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector].
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	held := map[events.DirectoryID]written{}
	for _, d := range m.directories() {
		before := m.written[d.dir.ID]
		held[d.dir.ID] = before
		od, err := d.current()
		if err != nil {
			ch <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, 0, host.Labels(d.dir.Name)...)
			continue
		}
		ch <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, 1, host.Labels(d.dir.Name)...)
		held[d.dir.ID] = m.collect(ch, d, od, before)
		m.collectClients(ch, d.dir.Name, od.clientServer)
	}
	m.written = held // drop the counters of released directories
}

// collect sends the metrics of a directory's journal, and returns its updated counters.
func (m *metrics) collect(ch chan<- prometheus.Metric, d *directory, od *openDirectory, before written) written {
	marks := od.Applier.Marks()
	labels := host.Labels(d.dir.Name)
	sum := before.next(marks.Logged)
	unsafe := marks.Logged.Bytes - min(marks.Safe.Bytes, marks.Logged.Bytes)
	uncheckpointed := marks.Logged.Bytes - min(marks.Committed.Bytes, marks.Logged.Bytes)
	ch <- prometheus.MustNewConstMetric(m.entries, prometheus.CounterValue, float64(sum.entries), labels...)
	ch <- prometheus.MustNewConstMetric(m.bytes, prometheus.CounterValue, float64(sum.bytes), labels...)
	ch <- prometheus.MustNewConstMetric(m.unsafe, prometheus.GaugeValue, float64(unsafe), labels...)
	ch <- prometheus.MustNewConstMetric(m.uncheckpointed, prometheus.GaugeValue, float64(uncheckpointed), labels...)
	return sum
}

func (m *metrics) collectClients(ch chan<- prometheus.Metric, name events.DirectoryName, r *attach.Server) {
	states := map[string]float64{
		api.ClientConnected: 0, api.ClientRecovering: 0, api.ClientDelayed: 0, api.ClientEvicted: 0, api.ClientStale: 0,
	}
	var refused, recovering float64
	for _, c := range r.List() {
		states[c.State]++
		refused += float64(c.Refused)
	}
	if r.Recovering() {
		recovering = 1
	}
	for state, n := range states {
		ch <- prometheus.MustNewConstMetric(m.clients, prometheus.GaugeValue, n, host.Labels(name, state)...)
	}
	ch <- prometheus.MustNewConstMetric(m.refused, prometheus.GaugeValue, refused, host.Labels(name)...)
	ch <- prometheus.MustNewConstMetric(m.recovering, prometheus.GaugeValue, recovering, host.Labels(name)...)
}

// commitSlack is the apparent lag of a replica that keeps up, because the primary sees only its checkpoints.
const commitSlack = applier.CheckpointInterval + lagIdleInterval

// replicaStats is what the primary has observed about one follower of its journal, by its own clock.
type replicaStats struct {
	watched  time.Time // time of the first check; zero before it
	lastSeen time.Time // zero if there was no contact since then
	// oldestMissing is the earliest time at which the oldest entry that the follower lacks can have been written.
	oldestMissing time.Time
	current       bool            // it lacked nothing at the last check
	datedFor      events.Position // the commit position for which oldestMissing was read from the journal
	alarmed       bool            // its lag has reached half of the limit
	lacked        headSamples
}

// classify returns the state and the lag of the replica f. head is the end of the primary's journal, and v is what the
// primary has observed about the replica. silence is how long a replica may be without contact before it counts as
// silent.
func (v replicaStats) classify(f events.PositionCommitted, head events.Mark, now time.Time, silence time.Duration) api.Replica {
	r := api.Replica{State: api.ReplicaFollowing, NeverSeen: v.lastSeen.IsZero(), Copying: f.Copying, Quarantined: f.Quarantined}
	var lag time.Duration
	if f.Mark.Position < head.Position {
		lag = v.lag(f, now)
		r.Entries = head.Entries - min(f.Mark.Entries, head.Entries)
		r.Bytes = head.Bytes - min(f.Mark.Bytes, head.Bytes)
		r.Seconds = lag.Seconds()
	}
	r.SilentFor = v.silentFor(now, silence)
	switch {
	case f.State == events.ClientDisconnected:
		r.State = api.ReplicaDisconnected
	case r.SilentFor > 0:
		r.State = api.ReplicaSilent
	case r.NeverSeen:
		// A restart of the primary forgets how long a replica has been silent. Without this state, a dead replica would
		// then seem to have recovered.
		r.State = api.ReplicaAwaited
	case f.Copying:
		r.State = api.ReplicaSyncing
	case v.alarmed, f.LagAllowed > 0 && lag-commitSlack > f.LagAllowed:
		r.State = api.ReplicaLagging
	}
	return r
}

// silentFor returns the seconds since a follower's last contact. If there has been no contact, it counts from the time
// when the primary began to watch the follower. It returns zero unless the duration exceeds the threshold silence.
func (v replicaStats) silentFor(now time.Time, silence time.Duration) float64 {
	if quiet := now.Sub(cmp.Or(v.lastSeen, v.watched)); quiet > silence {
		return quiet.Seconds()
	}
	return 0
}

// lag returns an upper bound for the age of the oldest entry that a follower lacks.
func (v replicaStats) lag(f events.PositionCommitted, now time.Time) time.Duration {
	// Both times bound the lag: the entry is not older than oldestMissing, nor than the last entry that the follower has.
	estimate := min(now.Sub(v.oldestMissing), now.Sub(f.Mark.Time.Time()))
	return max(v.lacked.age(f.Mark.Position, now), estimate)
}

// roster has the stats of a journal's followers, by name. [lagMonitor] updates it. It is not persisted: no decision
// depends on it, and it is rebuilt within seconds.
type roster struct {
	mu sync.Mutex
	of map[string]replicaStats
}

// stats returns what the primary has observed about a follower: its last contact and the age of its lag. known is false
// if the lag monitor has not checked the follower yet, and the observation then begins at now.
func (r *roster) stats(follower string, now time.Time) (v replicaStats, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v = r.of[follower]
	known = !v.watched.IsZero()
	if !known {
		v.watched = now
		v.oldestMissing = now
	}
	// A follower that was current can lack only recent writes, because an older one would have triggered another check.
	if since := now.Add(-lagIdleInterval); v.current && since.After(v.oldestMissing) {
		v.oldestMissing = since
	}
	return v, known
}

// recordContact records a request from a follower. Until the follower opens a feed, that is its only contact.
func (r *roster) recordContact(follower string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]replicaStats{}
	}
	// The name need not be that of a registered follower. If it is not, the lag monitor's next check drops it.
	r.of[follower] = r.of[follower].seenAt(time.Now())
}

// replace installs the result of a check of all followers, and preserves the contacts recorded meanwhile.
func (r *roster) replace(all map[string]replicaStats) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for follower, v := range all {
		all[follower] = v.seenAt(r.of[follower].lastSeen)
	}
	r.of = all
}

// seenAt returns the stats with a contact at the given time, unless they have a later one.
func (v replicaStats) seenAt(at time.Time) replicaStats {
	if at.After(v.lastSeen) {
		v.lastSeen = at
	}
	return v
}

// updateRoster refreshes what the status shows about each replica: its last contact, whether it has a lag alarm, and
// the age of the oldest entry that it lacks. Copies at this site are left out.
func (c *lagMonitor) updateRoster(ctx context.Context) {
	now := time.Now()
	head := c.Applier.Marks().Logged
	all := map[string]replicaStats{}
	for _, f := range c.res.followers.Others(c.Dir.ID) {
		if c.res.copies.include(f) {
			continue
		}
		stats, known := c.roster.stats(f.Client, now)
		stats.current = f.Mark.Position >= head.Position
		switch {
		case stats.current:
			stats.oldestMissing = now
		case !known, stats.datedFor != f.Mark.Position && stats.lag(f, now) > commitSlack:
			// The estimate counts a pause between two writes as lag. The journal has the exact time.
			stats.oldestMissing = f.Mark.Time.Time()
			stats.datedFor = f.Mark.Position
			if next, err := applier.FirstAfter(ctx, c.Journal, f.Mark); err == nil {
				stats.oldestMissing = next.Ends().Time.Time()
			}
		}
		stats.alarmed = c.alarmed[f.Client]
		stats.lacked = stats.lacked.with(head.Position, now).after(f.Mark.Position)
		all[f.Client] = stats.seenAt(c.Heads.Journal().LastSeen(f.Client))
	}
	c.roster.replace(all)
}

// replication returns the status of the replicas at other sites, for a journal that ends at head. If a site has several
// followers, only the one in the best state is shown, because a replica that moves to another node leaves the record of
// a silent follower at the old node.
func (od *openDirectory) replication(followers []events.PositionCommitted, head events.Mark) api.Replication {
	peers := od.res.followers.Peers
	pool := od.Dir.Name.Pool
	now := time.Now()
	if !peers.Enabled(pool) {
		return api.Replication{}
	}

	var all []api.Replica
	lastSeen := map[string]time.Time{} // the latest contact of each site
	for _, f := range followers {
		peer, ok := peers.Find(pool, f.Site)
		if !ok {
			continue
		}
		stats, _ := od.roster.stats(f.Client, now)
		stats = stats.seenAt(od.Heads.Journal().LastSeen(f.Client))
		replica := stats.classify(f, head, now, od.timeouts().ReplicaSilence)
		replica.Site = peer.Site
		replica.SameSite = peer.SameSite
		if replica.SilentFor != 0 && od.res.peerCopies.lacksCopy(f.Site, stats.lastSeen) {
			// The site has since replied that it has no copy. So the replica was removed there, and could not unregister.
			continue
		}
		all = append(all, od.res.peerCopies.hindrances.of(f.Site).amend(replica, now))
		lastSeen[f.Site] = stats.seenAt(lastSeen[f.Site]).lastSeen
	}
	return od.res.peerCopies.withNamesakes(api.Replication{
		Mirrored: !od.Dir.Drill, Replicas: bestOfEachSite(all), Hindrances: od.knownHindrances(lastSeen, now),
	})
}

// bestOfEachSite returns one replica for each site, sorted by site: the one whose state comes first in
// [api.ReplicaStates], and then the one that has been silent for the shortest time.
func bestOfEachSite(all []api.Replica) []api.Replica {
	states := api.ReplicaStates()
	slices.SortFunc(all, func(a, b api.Replica) int {
		return cmp.Or(
			strings.Compare(a.Site, b.Site),
			cmp.Compare(slices.Index(states, a.State), slices.Index(states, b.State)),
			cmp.Compare(a.SilentFor, b.SilentFor),
		)
	})
	return slices.CompactFunc(all, func(a, b api.Replica) bool { return a.Site == b.Site })
}

// lastSeen returns when a follower of the journal last made contact; zero if it never did.
func (od *openDirectory) lastSeen(follower string, now time.Time) time.Time {
	stats, _ := od.roster.stats(follower, now)
	return stats.seenAt(od.Heads.Journal().LastSeen(follower)).lastSeen
}

// siteIsCurrent reports whether a site is following the journal now, and has all its safe entries.
func (od *openDirectory) siteIsCurrent(site string) bool {
	safe := od.Applier.Marks().Safe.Position
	if !od.Heads.Journal().FeedsSite(site) {
		return false
	}
	lags := func(f events.PositionCommitted) bool {
		return f.Site == site && f.State != events.ClientRemoved && f.Mark.Position < safe
	}
	return !slices.ContainsFunc(od.res.followers.Others(od.res.dir.ID), lags)
}
