package overview

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/condition"
)

// reportTimeout is how long a host may take to report. A host that hangs must not hide the others.
const reportTimeout = 2 * time.Second

// requestsMax bounds the concurrent requests.
const requestsMax = 32

// PoolPeer is a site that shares a pool.
type PoolPeer struct {
	Pool string `json:"pool"`
	api.Peer
}

// Map is policy's view of a site.
type Map struct {
	Site        api.Site
	Pools       []api.Pool
	Peers       []PoolPeer
	Directories []api.Directory
	Webhooks    []api.Webhook // as the notifier has them; nil if it did not answer
	// NoNotifier is set if no notifier took the request, although this user may ask. One that is merely slow takes it.
	NoNotifier bool

	clockLead time.Duration // of the site's clock over this machine's
}

// Now returns the time on the site's clock, which has stamped what the site reports. If the site does not tell its time,
// it returns this machine's.
func (m Map) Now() time.Time { return time.Now().Add(m.clockLead) }

// FetchOutline fetches the map, which is policy's view of the site, without the list of directories. The result has the
// site's services, pools, peers and webhooks. A failure to fetch the webhooks is not an error.
func FetchOutline(ctx context.Context, nc *nats.Conn) (m Map, err error) {
	if m.Site, err = api.SiteInfo.Call(ctx, api.ToSite(nc), api.Nothing{}); err != nil {
		return m, err
	}
	if m.Site.Now != 0 {
		m.clockLead = time.Until(m.Site.Now.Time())
	}
	if m.Pools, err = api.PoolList.Call(ctx, api.ToSite(nc), api.Nothing{}); err != nil {
		return m, err
	}

	// The webhooks are fetched beside the peers, and added to the result when the function returns.
	var hooks []api.Webhook
	failure := make(chan error, 1)
	go func() {
		var err error
		hooks, err = fetchWebhooks(ctx, nc)
		failure <- err
	}()
	defer func() {
		why := <-failure
		m.Webhooks = hooks
		// ErrTaken means that a notifier has accepted the request, so it runs and is merely slow.
		m.NoNotifier = fault.CodeOf(why) == fault.Timeout && !errors.Is(why, rpc.ErrTaken)
	}()

	lists := make([][]api.Peer, len(m.Pools))
	failures := make([]error, len(m.Pools))
	inParallel(len(m.Pools), func(i int) {
		if m.Pools[i].Peers > 0 {
			lists[i], failures[i] = api.PeerList.Call(ctx, api.ToSite(nc), api.Pool{Pool: m.Pools[i].Pool})
		}
	})
	for i, p := range m.Pools {
		if failures[i] != nil {
			return m, failures[i]
		}
		m.Peers = append(m.Peers, PeersOf(p.Pool, lists[i])...)
	}
	return m, nil
}

// FetchMap fetches the whole map from policy.
func FetchMap(ctx context.Context, nc *nats.Conn) (Map, error) {
	m, err := FetchOutline(ctx, nc)
	if err == nil {
		m.Directories, err = FetchDirectories(ctx, nc)
	}
	return m, err
}

// FetchDirectories fetches the directories, which [FetchOutline] omits.
func FetchDirectories(ctx context.Context, nc *nats.Conn) ([]api.Directory, error) {
	return api.DirectoryList.Call(ctx, api.ToSite(nc), api.PoolFilter{})
}

// DirectoryCount returns how many directories the site has. It also works on an outline.
func (m Map) DirectoryCount() (n int) {
	for _, p := range m.Pools {
		n += p.Directories
	}
	return n
}

// PeersOf pairs each peer with its pool.
func PeersOf(pool string, peers []api.Peer) []PoolPeer {
	return lists.Map(peers, func(p api.Peer) PoolPeer { return PoolPeer{pool, p} })
}

// Reports has the combined reports of a site's hosts, and lists the hosts that did not reply.
type Reports struct {
	Statuses map[events.DirectoryID]api.ReportedStatus
	Held     map[[2]string]int // the number of directories of each host, by node and service
	Silent   []Silence
	WorstLag float64 // of any replica, in seconds
	SoftLogs []api.SoftLog
	Diverged []api.DivergedCopy
	Disks    map[string]api.Disk // by node
	Standbys map[events.DirectoryID][]api.StandbyBlocks

	// Logged has [api.Report].Logged of the hosts that count it, by node and service.
	Logged map[[2]string]uint64

	Protection   map[string]api.Protection // by pool
	NATSFaults   []NodeFault
	Hypervisors  []api.Hypervisor
	AdmitQemu    []string // see [api.Report]
	Unchecked    api.Unchecked
	Repositories []api.RepoHealth // once for each host that reports it
}

// Silence is a host that gave no report, and why.
type Silence struct {
	api.Instance
	Err error
}

// FetchReports asks each of the instances that hosts directories for its report, and combines the reports. Hosts that
// fail to reply in time are listed in the result's Silent. If unusual is set, the reports omit the healthy directories.
func FetchReports(ctx context.Context, nc *nats.Conn, instances []api.Instance, unusual bool) Reports {
	hosts := slices.DeleteFunc(slices.Clone(instances), func(i api.Instance) bool {
		return i.Service != events.ServiceJournal && i.Service != events.ServiceReplayer
	})
	reports := make([]api.Report, len(hosts))
	failures := make([]error, len(hosts))
	inParallel(len(hosts), func(i int) {
		within, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		request := api.HostReport.At(hosts[i].Node, hosts[i].Service)
		reports[i], failures[i] = request.Call(within, api.ToSite(nc), api.ReportRequest{Unusual: unusual})
	})

	all := Reports{Statuses: map[events.DirectoryID]api.ReportedStatus{}, Held: map[[2]string]int{}, Logged: map[[2]string]uint64{}}
	for i, r := range reports {
		if failures[i] != nil {
			all.Silent = append(all.Silent, Silence{hosts[i], failures[i]})
			continue
		}
		all.WorstLag = max(all.WorstLag, r.WorstLag)
		all.SoftLogs = append(all.SoftLogs, r.SoftLogs...)
		all.Diverged = append(all.Diverged, r.Diverged...)
		all.Repositories = append(all.Repositories, r.Repositories...)
		all.Hypervisors = mergeHypervisors(append(all.Hypervisors, r.Hypervisors...))
		all.AdmitQemu = slices.Compact(slices.Sorted(slices.Values(append(all.AdmitQemu, r.AdmitQemu...))))
		all.addUnchecked(r)
		all.addDisk(r)
		all.addProtection(r)
		all.addStandbys(r)
		all.addNATSFaults(r)
		host := [2]string{hosts[i].Node, hosts[i].Service}
		all.Held[host] = r.Held
		if r.Logged != nil {
			all.Logged[host] = *r.Logged
		}
		for _, d := range r.Directories {
			all.add(d)
		}
	}
	return all
}

// add records a directory's status. If two hosts report it while it moves, the later position wins.
func (r *Reports) add(d api.ReportedStatus) {
	if known, twice := r.Statuses[d.ID]; !twice || known.Position.Position <= d.Position.Position {
		r.Statuses[d.ID] = d
	}
}

// Rows combines the map and the reports, in the order of the map.
func (r Reports) Rows(directories []api.Directory) []Row {
	rows := make([]Row, len(directories))
	for i, d := range directories {
		if s, reported := r.Statuses[d.ID]; reported {
			rows[i] = RowOf(d, &s.Status)
		} else {
			rows[i] = RowOf(d, nil)
		}
		rows[i].Standbys = r.Standbys[d.ID]
	}
	return rows
}

// Warnings reports diverged copies, soft masters that cannot deliver their writes, disks that are filling, faults of
// NATS, and damaged backups. It also reports the hosts that received the request for a report but gave none.
func (r Reports) Warnings() []Warning {
	found := slices.Concat(r.divergedWarnings(), r.softWarnings(), r.diskWarnings(), r.natsWarnings(), r.repositoryWarnings())
	for _, s := range r.Silent {
		if !rpc.IsNoResponder(s.Err) {
			message := "its " + s.Service + " service does not report on its directories"
			do := hints.Do("look at node " + s.Node + " and its log")
			found = append(found, Warn(condition.NodeSilent, Named(s.Node), message, do))
		}
	}
	return found
}

// Brief describes the directories of a site, without the healthy ones.
type Brief struct {
	Reports Reports
	Rows    []Row // the unusual directories, by name
	// SingleMasters is the result of [SingleMasters] for all directories.
	SingleMasters []string
	Copies        map[string]api.CopyCount // as in [api.Summary]
}

// NeedsDirectories reports whether more directories have problems than a command can name one by one. [Survey.Causes]
// then wants to name whole trees, and needs the list of all directories to check that a tree contains only affected
// directories.
func (b Brief) NeedsDirectories() bool {
	return len(b.Rows)-lists.Count(b.Rows, Row.Healthy) > namesShown
}

// FetchBrief fetches only the unusual directories: those that are unhealthy, or are not at their assigned node.
// complete is false if the result may miss a problem, for example because a host has fewer directories than policy has
// assigned to it. The caller must then fetch the full listing.
func FetchBrief(ctx context.Context, nc *nats.Conn, instances []api.Instance) (b Brief, complete bool, err error) {
	reported := make(chan Reports, 1)
	go func() { reported <- FetchReports(ctx, nc, instances, true) }()
	summary, err := api.DirectorySummary.Call(ctx, api.ToSite(nc), api.Nothing{})
	b.Reports = <-reported
	if err != nil {
		return b, false, fmt.Errorf("ask for what is unusual: %w", err)
	}
	b.Rows = b.Reports.Rows(summary.Unusual)
	b.SingleMasters = summary.SingleMasters
	b.Copies = summary.Copies

	// Add the directories that only their hosts find unusual.
	named := map[events.DirectoryID]bool{}
	for _, d := range summary.Unusual {
		named[d.ID] = true
	}
	for id, s := range b.Reports.Statuses {
		if !named[id] {
			row := RowOfStatus(s)
			row.Standbys = b.Reports.Standbys[id]
			b.Rows = append(b.Rows, row)
		}
	}
	sortRows(b.Rows)
	return b, b.Reports.covers(summary), nil
}

// covers reports whether the hosts' brief reports, which omit healthy directories, suffice together with policy's
// summary s to show every problem. Each host must have at least as many directories as policy has assigned to it,
// unless the host hangs, which gets its own warning. The reports also do not suffice if only a standby of a directory
// has a problem, because the healthy owner has then omitted the directory's status.
func (r Reports) covers(s api.Summary) bool {
	for _, d := range s.Unusual {
		_, reported := r.Statuses[d.ID]
		if !reported && d.Cluster != nil && d.State == Mapped {
			return false
		}
	}
	for id, standbys := range r.Standbys {
		_, reported := r.Statuses[id]
		if !reported && slices.ContainsFunc(standbys, api.StandbyBlocks.NeedAttention) {
			return false
		}
	}
	for _, h := range s.Held {
		hasFewer := r.Held[[2]string{h.Node, h.Service}] < h.Directories
		if hasFewer && !r.Hangs(h.Node, h.Service) {
			return false
		}
	}
	return true
}

// Hangs reports whether a host received the request and did not reply in time.
func (r Reports) Hangs(node, service string) bool {
	return slices.ContainsFunc(r.Silent, func(s Silence) bool {
		return s.Node == node && s.Service == service && !rpc.IsNoResponder(s.Err)
	})
}

// inParallel calls f for each i from 0 to n-1, with at most requestsMax calls at a time, and waits for all calls.
func inParallel(n int, f func(i int)) {
	slots := make(chan struct{}, requestsMax)
	var running sync.WaitGroup
	for i := range n {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	running.Wait()
}
