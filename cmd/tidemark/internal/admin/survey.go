package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// Survey is the state of a whole site.
type Survey struct {
	Map          overview.Map
	Rows         []overview.Row // one for each directory
	Certificates []api.Certificate
	Warnings     []overview.Warning // except the warnings about one directory, which are in its row
	WorstLag     float64            // of any replica, in seconds
	Brief        bool               // only the directories that need attention are of interest
	FromLog      bool               // see [Client.FromLog]
}

// Survey collects the state of the site. Unless all is set, a site with more than briefAbove directories gets a brief
// survey, which may omit the healthy ones.
func (c *Client) Survey(ctx context.Context, all bool, briefAbove int) (Survey, error) {
	b, err := c.Connect()
	if err != nil {
		return Survey{}, err
	}
	m, err := overview.FetchOutline(ctx, b.Conn())
	if err == nil {
		if !all && m.DirectoryCount() > briefAbove {
			if brief, complete, err := overview.FetchBrief(ctx, b.Conn(), m.Site.Instances); complete && err == nil {
				survey := c.surveyOf(ctx, m, brief.Rows, brief.Reports)
				survey.Brief = true
				return survey, nil
			}
		}
		m.Directories, err = overview.FetchDirectories(ctx, b.Conn())
	}
	if err != nil {
		if m, err = c.mapWithoutPolicy(ctx, err); err != nil {
			return Survey{}, err
		}
	}
	rows, reports := c.directoryRows(ctx, m.Directories, m.Site.Instances)
	survey := c.surveyOf(ctx, m, rows, reports)
	survey.Brief = !all && len(m.Directories) > briefAbove
	return survey, nil
}

// surveyOf completes a survey with the certificates and the site-wide warnings, which need further requests.
func (c *Client) surveyOf(ctx context.Context, m overview.Map, rows []overview.Row, reports overview.Reports) Survey {
	nodes := c.nodeReports(ctx)
	now := time.Now()
	shared := overview.SharedWarnings(rows, m.Pools, c.Contacts(ctx), now)
	warnings := slices.Concat(reports.Warnings(), m.Warnings(now), shared, nodes.warnings(), c.serverWarnings(ctx), logWarnings(c.logInfo(ctx)))
	return Survey{Map: m, Rows: rows, Certificates: nodes.certificates, Warnings: warnings, WorstLag: reports.WorstLag, FromLog: c.fromLog}
}

// MirrorStates returns the state of the directories that [POOL[/DIR]] selects.
func (c *Client) MirrorStates(ctx context.Context, args []string) ([]overview.Mirror, error) {
	dirs, err := c.Directories(ctx, args)
	if err != nil {
		return nil, err
	}
	var instances []api.Instance
	if len(dirs) > 1 {
		if site, err := Call[api.Site](ctx, c, api.SiteInfo, api.Nothing{}); err == nil {
			instances = site.Instances
		}
	}
	rows, _ := c.directoryRows(ctx, dirs, instances)
	states := make([]overview.Mirror, len(rows))
	for i, l := range rows {
		states[i] = l.Mirror
	}
	return states, nil
}

// errNodeHangs is reported for the directories of an unresponsive node.
var errNodeHangs = errors.New("the node that holds it does not answer")

// directoryRows returns a row for each directory, and the hosts' reports from which it built them. It queries the
// directories that no report covers individually. If instances is empty, it requests no reports.
func (c *Client) directoryRows(ctx context.Context, directories []api.Directory, instances []api.Instance) ([]overview.Row, overview.Reports) {
	var reports overview.Reports
	if b, err := c.Connect(); err == nil && len(instances) > 0 {
		reports = overview.FetchReports(ctx, b.Conn(), instances, false)
	}
	rows := reports.Rows(directories)
	var missing []api.Directory
	var at []int
	for i, d := range directories {
		switch _, ok := reports.Statuses[d.ID]; {
		case ok:
		case reports.Hangs(d.Node, events.ServiceOf(d.Role)):
			rows[i].Mirror = overview.Unreported(d, errNodeHangs, false)
		default:
			missing, at = append(missing, d), append(at, i)
		}
	}
	for i, a := range CallHosts[api.Status](ctx, c, missing, api.DirectoryStatus) {
		if a.Err != nil {
			rows[at[i]].Mirror = unhostedState(a.Directory, a.Err)
			continue
		}
		rows[at[i]] = overview.RowOf(a.Directory, &a.Reply)
	}
	return rows, reports
}

// unhostedState returns the state of a directory whose host does not answer.
func unhostedState(d api.Directory, err error) overview.Mirror {
	return overview.Unreported(d, err, IsNoResponder(err))
}

// nodeReports holds what the site's processes report about their certificates, restored backups and NATS stores.
type nodeReports struct {
	certificates []api.Certificate
	access       []api.AccessReport
	damaged      []api.DamagedBlocks
}

// nodeReports queries all processes concurrently. It omits those that do not answer, which other warnings cover.
func (c *Client) nodeReports(ctx context.Context) (r nodeReports) {
	b, err := c.Connect()
	if err != nil {
		return r
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	certificates := make(chan [][]api.Certificate, 1)
	go func() {
		all, _ := rpc.CallEach[[]api.Certificate](ctx, b.Conn(), api.Certificates, api.Nothing{})
		certificates <- all
	}()
	damaged := make(chan []api.DamagedBlocks, 1)
	go func() { damaged <- c.damagedBlocks(ctx, b.Conn()) }()
	r.access, _ = rpc.CallEach[api.AccessReport](ctx, b.Conn(), api.AccessCompare, api.Nothing{})
	r.certificates, r.damaged = slices.Concat(<-certificates...), <-damaged
	return r
}

func (r nodeReports) warnings() []overview.Warning {
	return slices.Concat(certificateWarnings(r.certificates), restoreWarnings(r.access), damagedBlockWarnings(r.damaged))
}

// certificateWarnings reports the certificates that need renewal.
func certificateWarnings(all []api.Certificate) []overview.Warning {
	var found []overview.Warning
	for _, c := range all {
		if c.Reason == "" {
			continue
		}
		rank := overview.Undelivered
		if c.Refused {
			rank = overview.Grave
		}
		found = append(found, overview.Warning{Rank: rank, Attention: overview.Attention{
			What: c.Node, Message: fmt.Sprintf("the certificate of its %s listener: %s", strings.ToUpper(c.Listener), c.Reason),
			Do: "replace its files: they are read again at once",
		}})
	}
	return found
}

// restoreWarnings reports the nodes that have detected a restored backup.
func restoreWarnings(all []api.AccessReport) []overview.Warning {
	var found []overview.Warning
	for _, g := range all {
		if g.Restored {
			found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
				What: g.Node, Message: fmt.Sprintf("the site is older than it was, as after a backup was restored: %d peers, tokens or keys differ", len(g.Changes)),
				Do: "tidemark access compare",
			}})
		}
	}
	return found
}

// damagedBlocks queries each embedded NATS server. It skips an external server, whose users may lack the permission.
func (c *Client) damagedBlocks(ctx context.Context, conn *nats.Conn) []api.DamagedBlocks {
	if c.logInfo(ctx).Sync == "" {
		return nil
	}
	all, _ := rpc.CallEach[api.DamagedBlocks](ctx, conn, api.LogDamaged, api.Nothing{}) // earlier releases do not answer
	return all
}

func damagedBlockWarnings(all []api.DamagedBlocks) (found []overview.Warning) {
	for _, node := range all {
		for _, folder := range node.Folders {
			found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
				What: node.Node, Message: "blocks of the NATS store were damaged, and were copied to " + folder,
				Do: "check that node's disk, then remove the folder",
			}})
		}
	}
	return found
}

// serverWarnings reports the cluster's NATS servers that run but do not vote or do not catch up, and the NATS stores
// that servers have moved away.
func (c *Client) serverWarnings(ctx context.Context) []overview.Warning {
	if !c.InEmbeddedCluster() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	all, _ := rpc.Call[api.Servers](ctx, c.bus.Conn(), api.ServerList, api.ServerListRequest{Troubles: true}) // an unresponsive node is reported separately
	return troubleWarnings(all.Troubles)
}

func troubleWarnings(troubles []api.ServerTrouble) (found []overview.Warning) {
	for _, t := range troubles {
		warn := func(rank overview.Rank, message, do string) {
			found = append(found, overview.Warning{Rank: rank, Attention: overview.Attention{What: t.Node, Message: message, Do: do}})
		}
		if t.Withheld != "" {
			warn(overview.Broken, "its NATS server does not vote: "+t.Withheld, "start the other nodes: it then copies their streams")
		}
		if t.Stuck > 0 {
			warn(overview.Broken, fmt.Sprintf("its NATS server is lagging and does not catch up (Raft groups: %d), so the loss of another node can stop the site", t.Stuck),
				"check its disk and its log; if the disk works and all other nodes run, stop it, move nats/jetstream out of its data folder, and start it")
		}
		for _, folder := range t.Diverged {
			warn(overview.Broken, "the site went on from a node with an older data folder, and may have lost what was acknowledged after that was copied; this node's NATS store of that time is in "+folder,
				"check the images and settings that changed then, and the conflict images that status lists; then delete that folder")
		}
		for _, folder := range t.Older {
			warn(overview.Noted, "it started from an older data folder, and has moved that NATS store to "+folder, "delete that folder when `tidemark cluster nodes` shows the node current")
		}
	}
	return found
}

const (
	// connectionsWarnPercent is the share of a server's connection limit from which status warns.
	connectionsWarnPercent = 80
	// logInfoTimeout bounds the request of logInfo.
	logInfoTimeout = time.Second
)

// logInfo returns the state of the site's embedded NATS server, requested once per client. It returns the zero value
// for an external server, and for an unresponsive one, which is reported separately.
func (c *Client) logInfo(ctx context.Context) api.LogInfoReply {
	c.logInfoOnce.Do(func() {
		b, err := c.Connect()
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, logInfoTimeout)
		defer cancel()
		c.logInfoReply, _ = rpc.Call[api.LogInfoReply](ctx, b.Conn(), api.LogInfo, api.Nothing{})
	})
	return c.logInfoReply
}

// logWarnings warns if the embedded NATS server is running out of connections or disk space, or has refused a front
// log.
func logWarnings(info api.LogInfoReply) []overview.Warning {
	var found []overview.Warning
	warn := func(message, do string) {
		found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{What: "nats", Message: message, Do: do}})
	}
	if info.FullDisk != "" {
		warn(info.FullDisk+"; nothing starts, and nothing changes", "free space on that disk, or enlarge it")
	}
	for _, file := range info.RefusedFrontLogs {
		warn("a front log was refused, and its last writes are in no image: "+file,
			"look at them with `tidemark decode < FILE` on the host of NATS, then remove the file")
	}
	if info.ConnectionsMax > 0 && 100*info.Connections >= connectionsWarnPercent*info.ConnectionsMax {
		warn(fmt.Sprintf("%d of the %d connections that NATS may have are in use; further connections are refused", info.Connections, info.ConnectionsMax),
			"end some, or let the process open more files")
	}
	return found
}
