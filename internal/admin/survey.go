package admin

import (
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// Survey is the state of a whole site.
type Survey struct {
	overview.Survey
	// SingleMasters is the result of [overview.SingleMasters] for all directories.
	SingleMasters []string
}

// Survey collects the state of the site. Unless all is set, a site with more than briefAbove directories gets a brief
// survey, which may omit the healthy ones.
func (c *Client) Survey(ctx context.Context, all bool, briefAbove int) (Survey, error) {
	b, err := c.Connect()
	if err != nil {
		return Survey{}, err
	}
	m, err := overview.FetchOutline(ctx, b.Conn())
	if err == nil && !all && m.DirectoryCount() > briefAbove {
		if brief, complete, err := overview.FetchBrief(ctx, b.Conn(), m.Site.Instances); complete && err == nil {
			if brief.NeedsDirectories() {
				// An error is tolerated: without the list, the suggested commands only cover fewer directories each.
				m.Directories, _ = overview.FetchDirectories(ctx, b.Conn())
			}
			survey := c.surveyOf(ctx, m, brief.Rows, brief.Reports)
			survey.SingleMasters = brief.SingleMasters
			survey.Copies = brief.Copies
			return survey, nil
		}
	}

	// The full survey is also the fallback for a brief one that has failed or is incomplete.
	if err == nil {
		m.Directories, err = overview.FetchDirectories(ctx, b.Conn())
	}
	if err != nil {
		if m, err = c.mapWithoutPolicy(ctx, err); err != nil {
			return Survey{}, err
		}
	}
	rows, reports := c.directoryRows(ctx, m.Directories, m.Site.Instances)
	survey := c.surveyOf(ctx, m, rows, reports)
	survey.SingleMasters = overview.SingleMasters(m.Directories)
	return survey, nil
}

// surveyOf builds the survey of a site from its map, the rows of its directories and its hosts' reports. It fetches the
// remaining details, which need further requests.
func (c *Client) surveyOf(ctx context.Context, m overview.Map, rows []overview.Row, reports overview.Reports) Survey {
	details := overview.FetchDetails(ctx, c.bus.Conn(), c.cfg.Timeouts.Details)
	survey := overview.Survey{At: m.Now(), Map: m, Rows: rows, Reports: reports, Details: details, FromLog: c.fromLog}
	survey.FetchTransitions(ctx, c.bus.Conn())
	survey.ShareOutages()
	return Survey{Survey: survey}
}

// MirrorStates returns the mirroring state of the directories that args selects. args is empty for the whole site, or
// names one pool, directory or tree.
func (c *Client) MirrorStates(ctx context.Context, args []string) ([]overview.Mirror, error) {
	dirs, err := c.Directories(ctx, args)
	if err != nil {
		return nil, err
	}
	var instances []api.Instance
	if len(dirs) > 1 {
		if site, err := api.SiteInfo.Call(ctx, c, api.Nothing{}); err == nil {
			instances = site.Instances
		}
	}
	rows, _ := c.directoryRows(ctx, dirs, instances)
	return lists.Map(rows, func(l overview.Row) overview.Mirror { return l.Mirror }), nil
}

// errNodeHangs is reported for the directories of an unresponsive node.
var errNodeHangs = errors.New("the node that holds it does not answer")

// directoryRows returns a status row for each directory, and the reports from which it built the rows. Each of the
// running services in instances sends one report for all the directories that it hosts. A directory that no report
// covers is queried individually. If instances is empty, all directories are queried individually.
func (c *Client) directoryRows(
	ctx context.Context, directories []api.Directory, instances []api.Instance,
) ([]overview.Row, overview.Reports) {
	var reports overview.Reports
	if b, err := c.Connect(); err == nil && len(instances) > 0 {
		reports = overview.FetchReports(ctx, b.Conn(), instances, false) // false includes the healthy directories
	}
	rows := reports.Rows(directories)

	var missing []api.Directory
	var at []int // the row of each missing directory
	for i, d := range directories {
		_, reported := reports.Statuses[d.ID]
		switch {
		case reported:
		case reports.Hangs(d.Node, events.ServiceOf(d.Role)):
			rows[i].Mirror = overview.Unreported(d, errNodeHangs, false)
		default:
			missing = append(missing, d)
			at = append(at, i)
		}
	}
	for i, a := range CallHosts(ctx, c, missing, api.DirectoryStatus) {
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
	return overview.Unreported(d, err, rpc.IsNoResponder(err))
}

// logInfoTimeout bounds the request of logInfo.
const logInfoTimeout = time.Second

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
		c.logInfoReply, _ = api.LogInfo.Call(ctx, api.ToSite(b.Conn()), api.Nothing{})
	})
	return c.logInfoReply
}
