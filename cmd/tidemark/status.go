package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// directoriesShown is the number of directories up to which the table lists all. For a larger site it lists only those
	// that need attention.
	directoriesShown = 20
	// warningsShown bounds the ATTENTION lines of a brief status.
	warningsShown = 20
)

// siteStatus is the output of `status`.
type siteStatus struct {
	Attention   []overview.Attention `json:"attention"`
	Site        siteName             `json:"site"`
	Nodes       []nodeStatus         `json:"nodes"`
	Pools       []api.Pool           `json:"pools"`
	Directories []overview.Line      `json:"directories"`
	Jobs        []api.Job            `json:"jobs"` // unfinished jobs
	Peers       []overview.PoolPeer  `json:"peers"`
	// Certificates are the TLS certificates of the site's listeners.
	Certificates []api.Certificate `json:"certificates,omitempty"`
	// FromLog is set if no policy service answered. The status then comes from the log and from the hosts of directories.
	FromLog bool `json:"from_log,omitempty"`
	// brief omits healthy directories.
	brief    bool
	critical int     // the number of critical items in Attention
	ignored  int     // the number of items, at its end, that a check ignores
	worstLag float64 // the largest lag of a replica, in seconds
}

type siteName struct {
	Name   string `json:"name"`
	UUID   string `json:"uuid"`
	Number uint16 `json:"number"`
}

type nodeStatus struct {
	Node     string         `json:"node"`
	Services []string       `json:"services"`
	Since    events.Instant `json:"since"` // the start of its oldest service
}

func newStatus(c *cli) *cobra.Command {
	var everything bool
	var check checkMode
	cmd := &cobra.Command{
		Use: "status", Short: "Show the whole site at a glance, what needs attention first", Args: check.args,
		Long: fmt.Sprintf(`Status shows first what needs attention, with its reason and what helps; then the site, its
nodes, pools, directories, jobs and peers. A site with more than %d directories lists only those
that need attention; --all and -o json list all of them.

--check prints one line for monitoring plugins, with performance data. It exits with 0 when
nothing needs attention, 5 when something does, and 6 when nobody answers. --check=nagios
exits with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown). A gateway that is away and
owes nothing is listed, and does not count for a check.`, directoriesShown),
		RunE: c.request(func(ctx context.Context, s *Client, _ []string) error {
			survey, err := s.Survey(ctx, everything || c.JSON() && check == checkOff, directoriesShown)
			status := statusOf(survey, s.URL())
			if check != checkOff {
				return c.showCheck(check, status, err)
			}
			if err != nil {
				return err
			}
			return c.Show(status, status.table)
		}),
	}
	cmd.Flags().BoolVar(&everything, "all", false, "show every directory, also those that are well")
	cmd.Flags().VarPF(&check, "check", "", "print a one-line verdict; --check=nagios also uses the exit codes of monitoring plugins").NoOptDefVal = "true"
	return cmd
}

func statusOf(survey Survey, url string) siteStatus {
	m := survey.Map
	status := siteStatus{
		Site: siteName{m.Site.Name, m.Site.UUID, m.Site.Number}, Nodes: nodesOf(m.Site.Instances),
		Pools: List(m.Pools), Peers: List(m.Peers), Directories: List(survey.Lines), FromLog: survey.FromLog,
		Certificates: survey.Certificates, Jobs: []api.Job{}, brief: survey.Brief, worstLag: survey.WorstLag,
	}
	for _, d := range survey.Lines {
		status.Jobs = append(status.Jobs, d.Jobs...)
	}
	status.setAttention(status.warnings(survey.Warnings), url)
	return status
}

// lines returns the state of each directory from the hosts' reports, and queries the directories that no report covers
// one by one. Without instances it requests no reports.
func (s *Client) lines(ctx context.Context, directories []api.Directory, instances []api.Instance) ([]overview.Line, overview.Reports) {
	var reports overview.Reports
	if b, err := s.Connect(); err == nil && len(instances) > 0 {
		reports = overview.AskHolders(ctx, b.Conn(), instances, false)
	}
	lines := reports.Lines(directories)
	var missing []api.Directory
	var at []int
	for i, d := range directories {
		switch _, ok := reports.Standings[d.ID]; {
		case ok:
		case reports.Hangs(d.Node, events.ServiceOf(d.Role)):
			lines[i].Mirror = overview.Unheld(d, errNodeHangs, false)
		default:
			missing, at = append(missing, d), append(at, i)
		}
	}
	for i, a := range CallHosts[api.Status](ctx, s, missing, api.DirectoryStatus) {
		if a.Err != nil {
			lines[at[i]].Mirror = unhostedState(a.Directory, a.Err)
			continue
		}
		lines[at[i]] = overview.LineOf(a.Directory, &a.Reply)
	}
	return lines, reports
}

// nodesOf groups instances by node, in the order of the nodes' names.
func nodesOf(instances []api.Instance) []nodeStatus {
	nodes := map[string]*nodeStatus{}
	for _, i := range instances {
		n := nodes[i.Node]
		if n == nil {
			n = &nodeStatus{Node: i.Node, Since: i.Since}
			nodes[i.Node] = n
		}
		n.Services = append(n.Services, i.Service)
		n.Since = min(n.Since, i.Since)
	}
	sorted := make([]nodeStatus, 0, len(nodes))
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		slices.Sort(nodes[name].Services)
		sorted = append(sorted, *nodes[name])
	}
	return sorted
}

func (a siteStatus) table(t *Table) {
	a.attentionRows(t)
	t.Row("site:", a.Site.Name)
	for _, n := range a.Nodes {
		t.Row("node:", n.Node, strings.Join(n.Services, " "), "since "+n.Since.Time().Format(time.RFC3339))
	}
	for _, c := range a.Certificates {
		t.Row("certificate:", c.Node, c.Listener, "expires "+c.Expires.Time().Format(time.RFC3339))
	}
	t.Gap()
	a.poolRows(t)
	a.directoryRows(t)
	a.jobRows(t)
	if len(a.Peers) > 0 {
		t.Gap()
		t.Row("PEER", "POOL", "DIRECTION", "URL")
		for _, p := range a.Peers {
			t.Row(p.Site, p.Pool, p.Direction, redact.URL(p.URL))
		}
	}
}

// poolRows lists the pools, each with its number of unusual directories.
func (a siteStatus) poolRows(t *Table) {
	unusual := map[string]int{}
	for _, d := range a.Directories {
		if !d.Well() {
			unusual[d.Pool()]++
		}
	}
	t.Row("POOL", "MIRRORING", "DIRECTORIES", "UNUSUAL", "PEERS")
	for _, p := range a.Pools {
		t.Row(p.Pool, onOff(p.Mirroring), p.Directories, unusual[p.Pool], p.Peers)
	}
}

func (a siteStatus) directoryRows(t *Table) {
	shown := a.Directories
	if a.brief {
		shown = slices.DeleteFunc(slices.Clone(shown), overview.Line.Well)
		shown = shown[:min(len(shown), directoriesShown)]
	}
	if len(shown) == 0 {
		return
	}
	t.Gap()
	head := []any{"DIRECTORY", "ROLE", "PRIMARY", "STATE", "POSITION", "BEHIND", "NODE", "DURABILITY", "JOURNAL", "QUORUM"}
	if !slices.ContainsFunc(shown, func(d overview.Line) bool { return d.Cluster != nil }) {
		head = head[:len(head)-1]
	}
	t.Row(head...)
	for _, d := range shown {
		cells := []any{
			d.Directory, d.Role, d.Primary, d.ShownState(), d.Position, overview.Behind(d.Lag), d.Node, d.Durability, overview.Size(d.Bytes), d.ShownQuorum(),
		}
		t.Row(cells[:len(head)]...)
	}
}

func (a siteStatus) jobRows(t *Table) {
	shown := a.Jobs
	if a.brief {
		shown = shown[:min(len(shown), directoriesShown)]
	}
	if len(shown) == 0 {
		return
	}
	t.Gap()
	jobRows(t, shown...)
	if more := len(a.Jobs) - len(shown); more > 0 {
		t.Line(fmt.Sprintf("and %d more: tidemark job list", more))
	}
}
