package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// briefAbove is the number of directories above which the plain status does not fetch the healthy ones.
const briefAbove = 20

// siteStatus is the output of `status`.
type siteStatus struct {
	Attention   []overview.Attention `json:"attention"`
	Site        siteName             `json:"site"`
	Nodes       []nodeStatus         `json:"nodes"`
	Pools       []api.Pool           `json:"pools"`
	Directories []overview.Row       `json:"directories"`
	Jobs        []api.Job            `json:"jobs"` // unfinished jobs
	Peers       []overview.PoolPeer  `json:"peers"`
	// Certificates are the TLS certificates of the site's listeners.
	Certificates []api.Certificate `json:"certificates,omitempty"`
	// FromLog is set if no policy service answered. The status then comes from the control streams and the hosts of
	// directories.
	FromLog bool `json:"from_log,omitempty"`
	// SingleMasters are the directories that would not survive their node, if the site is a cluster.
	SingleMasters []string `json:"single_masters,omitempty"`
	// Excluded is as in [api.Site].
	Excluded []string `json:"excluded,omitempty"`
	// NoReceivers is set if the site has peers, and no receiver of messages, heartbeat or webhook.
	NoReceivers bool `json:"no_receivers,omitempty"`
	// Causes groups the items of Attention.
	Causes      []overview.Cause          `json:"causes"`
	Protection  []overview.PoolProtection `json:"protection"`
	Drills      []api.PlanDrills          `json:"drills,omitempty"`
	Hypervisors []api.Hypervisor          `json:"hypervisors,omitempty"`
	Guests      []overview.GuestLine      `json:"guests,omitempty"`
	// AdmitQemu is as in [api.Report].
	AdmitQemu []string `json:"admit_qemu,omitempty"`

	notes    []overview.Cause // what the plain status shows although it is no condition
	steps    hints.Line       // of all remedies
	critical int              // the number of critical items in Attention
	ignored  int              // the number of items at the end of Attention that --check ignores
	worstLag float64          // the largest lag of a replica, in seconds

	transitions []overview.Cause // notes that --all shows too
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
		Long: `Status fits one screen. It says how the site is, names each cause of a problem once
with one command, and sums up each pool: its copies at this site, and the age of its
oldest replica, snapshot and backup. --all lists every problem with all its remedies,
and the nodes, directories, jobs and peers. -o json has everything.

--check prints one line for monitoring plugins, with performance data. It exits with 0 when
nothing needs attention, 5 when something does, and 6 when the site does not answer. --check=nagios
exits with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown). A gateway that is away and
has no undelivered writes is listed, and does not count for a check. Nor does a NOTE
about directories that have one master in a cluster, or that are being set up or removed.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			// Monitoring and the plain screen do not need the healthy directories of a large site.
			needsAll := everything || (c.JSON() && check == checkOff)
			survey, err := s.Survey(ctx, needsAll, briefAbove)
			status := statusOf(survey)
			if check != checkOff {
				return c.showCheck(check, status, err)
			}
			if err != nil {
				return err
			}
			if remark := c.unselected(); remark != "" && slices.ContainsFunc(contexts.UserStore().Readable(), worthSelecting) {
				c.Infof("%s", remark)
			}
			c.offerPlans(ctx, status)
			if everything {
				return c.Show(status, status.table)
			}
			return c.Show(status, status.screen)
		}),
	}
	cmd.Flags().BoolVar(&everything, "all", false, "list every problem, node, directory, job and peer")
	checkFlag := cmd.Flags().VarPF(&check, "check", "", "print a one-line result; --check=nagios also uses the exit codes of monitoring plugins")
	checkFlag.NoOptDefVal = "true"
	return cmd
}

// statusOf turns a survey of the site into the output of `status`.
func statusOf(survey admin.Survey) siteStatus {
	m := survey.Map
	status := siteStatus{
		Site:          siteName{Name: m.Site.Name, UUID: m.Site.UUID, Number: m.Site.Number},
		Nodes:         nodesOf(m.Site.Instances),
		Pools:         term.List(m.Pools),
		Peers:         term.List(m.Peers),
		Directories:   term.List(survey.Rows),
		FromLog:       survey.FromLog,
		Certificates:  survey.Details.Certificates,
		Jobs:          []api.Job{},
		worstLag:      survey.Reports.WorstLag,
		SingleMasters: survey.SingleMasters,
		Protection:    survey.Protection(),
		Drills:        m.Site.Drills,
	}
	for _, d := range survey.Rows {
		status.Jobs = append(status.Jobs, d.Jobs...)
	}

	warnings := survey.Warnings()
	status.setAttention(warnings)
	status.Causes = term.List(survey.Causes(warnings))

	status.transitions = survey.TransitionNotes()
	status.Hypervisors = survey.Reports.Hypervisors
	status.Guests = survey.Guests()
	status.AdmitQemu = survey.Reports.AdmitQemu
	status.notes = status.guestNotes()
	if len(survey.SingleMasters) > 0 {
		status.notes = append(status.notes, singleMasterNote(survey.Survey, survey.SingleMasters))
	}
	status.Excluded = survey.Map.Site.Excluded
	if len(status.Excluded) > 0 {
		status.notes = append(status.notes, exclusionNote(status.Excluded))
	}
	status.NoReceivers = survey.LacksReceivers()
	if status.NoReceivers {
		status.notes = append(status.notes, receiversNote())
	}
	return status
}

func (s siteStatus) guestNotes() []overview.Cause {
	return slices.Concat(overview.DomainNotes(s.Hypervisors), overview.ExposureNotes(s.Hypervisors), overview.ConfinementNotes(s.AdmitQemu))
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

// table prints the status for --all.
func (s siteStatus) table(t *term.Table) {
	t.Message(s.headline())
	t.Gap()
	s.attentionRows(t)
	for _, note := range s.transitions {
		t.Message(prose.Sprintf("NOTE  %s  %s", note.What, note.Message))
		t.Gap()
	}
	for _, note := range s.guestNotes() {
		t.Message(prose.Sprintf("NOTE  %s  %s  %s %s", note.What, note.Message, note.Advice, note.Command))
		t.Gap()
	}
	s.singleMasterRow(t)
	s.exclusionRow(t)
	if s.NoReceivers {
		note := receiversNote()
		t.Message(prose.Sprintf("NOTE  %s  %s", note.What, note.Message))
		t.Gap()
	}

	t.Row("site:", s.Site.Name)
	for _, n := range s.Nodes {
		t.Row("node:", n.Node, strings.Join(n.Services, " "), "since "+n.Since.Time().Format(time.RFC3339))
	}
	for _, c := range s.Certificates {
		t.Row("certificate:", c.Node, c.Listener, "expires "+c.Expires.Time().Format(time.RFC3339))
	}
	for _, line := range overview.GatewayPlaces(s.Hypervisors) {
		t.Message(line)
	}

	if len(s.Guests) > 0 {
		t.Gap()
		guestTable(t, s.Guests)
	}
	t.Gap()
	protectionRows(t, s.Protection)
	t.Gap()
	s.poolRows(t)
	s.directoryRows(t)
	s.repairRows(t)
	s.jobRows(t)
	if len(s.Drills) > 0 {
		t.Gap()
		planDrillRows(t, s.Drills)
	}
	if len(s.Peers) > 0 {
		t.Gap()
		t.Row("PEER", "POOL", "DIRECTION", "URL")
		for _, p := range s.Peers {
			t.Row(p.Site, p.Pool, p.Direction, redact.URL(p.URL))
		}
	}
}

// repairRows lists the directories in whose copies blocks were repaired.
func (s siteStatus) repairRows(t *term.Table) {
	repaired := slices.DeleteFunc(slices.Clone(s.Directories), func(d overview.Row) bool { return d.RepairedInAll() == 0 })
	if len(repaired) == 0 {
		return
	}
	t.Gap()
	t.Row("DIRECTORY", "REPAIRED BLOCKS")
	for _, d := range repaired {
		t.Row(d.Directory, d.RepairedInAll())
	}
}

// poolRows lists the pools, each with its number of unhealthy directories.
func (s siteStatus) poolRows(t *term.Table) {
	unhealthy := map[string]int{}
	for _, d := range s.Directories {
		if !d.Healthy() {
			unhealthy[d.Pool()]++
		}
	}
	t.Row("POOL", "MIRRORING", "DIRECTORIES", "WITH PROBLEMS", "PEERS")
	for _, p := range s.Pools {
		t.Row(p.Pool, onOff(p.Mirroring), p.Directories, unhealthy[p.Pool], p.Peers)
	}
}

// directoryRows prints the table of directories in `status --all`, and then the tables of their scrubs, scheduled
// snapshots and backups.
func (s siteStatus) directoryRows(t *term.Table) {
	shown := s.Directories
	if len(shown) == 0 {
		return
	}
	t.Gap()
	head := []any{"DIRECTORY", "ROLE", "PRIMARY", "STATE", "POSITION", "BEHIND", "NODE", "DURABILITY", "JOURNAL", "QUORUM"}
	hasCluster := slices.ContainsFunc(shown, func(d overview.Row) bool { return d.Cluster != nil })
	if len(s.SingleMasters) == 0 && !hasCluster { // no column QUORUM
		head = head[:len(head)-1]
	}
	t.Row(head...)

	atRisk := slices.ContainsFunc(s.Attention, func(a overview.Attention) bool { return a.Condition == condition.ServerNotSyncing })
	for _, d := range shown {
		if atRisk && d.Durability != "" {
			d.Durability += " (at risk)"
		}
		quorum := d.ShownQuorum()
		if d.Cluster == nil && slices.Contains(s.SingleMasters, d.Directory) {
			quorum = "one master" // the column DURABILITY says "quorum", which alone would suggest several masters
		}
		cells := []any{
			d.Directory, d.Role, d.ShownPrimary(), d.ShownState(), d.Position, overview.LagText(d.ShownLag()),
			d.Node, d.Durability, quantity.Size(d.Bytes), quorum,
		}
		t.Row(cells[:len(head)]...)
	}
	scrubRows(t, shown)
	lastSnapshotRows(t, shown)
	lastBackupRows(t, shown)
}

func (s siteStatus) jobRows(t *term.Table) {
	if len(s.Jobs) > 0 {
		t.Gap()
		jobRows(t, s.Jobs...)
	}
}

// setAttention stores the warnings that `status` shows, and the commands that remedy them. For --check, it also counts
// the critical warnings, and the mere notes that the check ignores.
func (s *siteStatus) setAttention(warnings []overview.Warning) {
	s.Attention = make([]overview.Attention, len(warnings))
	for i, w := range warnings {
		s.Attention[i] = w.Attention
		s.steps = append(s.steps, w.Remedies.Steps()...)
		if w.Rank.Critical() {
			s.critical++
		} else if w.Rank == condition.Noted {
			s.ignored++
		}
	}
}

// attentionRows prints the warnings as plain lines, because they contain commands to copy and differ too much for
// columns.
func (s siteStatus) attentionRows(t *term.Table) {
	for _, w := range s.Attention {
		line := prose.Sprintf("ATTENTION  %s  %s", w.What, term.OneLine(w.Message))
		if !strings.Contains(w.Message.String(), w.Do.String()) {
			line += "  " + w.Do
		}
		t.Message(line)
	}
	if len(s.Attention) > 0 {
		t.Gap()
	}
}

// singleMasterRow prints a note that names the directories that have only one master in a cluster, and so would not
// survive the loss of their node. It prints nothing if there are none.
func (s siteStatus) singleMasterRow(t *term.Table) {
	named := len(s.SingleMasters)
	if named == 0 {
		return
	}
	t.Message("NOTE  " + overview.SingleMasterText(s.SingleMasters, named))
	t.Gap()
}

// checkMode is the value of status --check.
type checkMode string

const (
	checkOff    checkMode = ""
	checkOwn    checkMode = "true" // uses the program's usual exit codes
	checkNagios checkMode = "nagios"
)

// Type returns "bool", because the flag is also a switch.
func (*checkMode) Type() string { return "bool" }

func (m *checkMode) String() string { return string(*m) }

// Set implements [pflag.Value].
func (m *checkMode) Set(value string) error {
	switch on, err := strconv.ParseBool(value); {
	case strings.EqualFold(value, string(checkNagios)):
		*m = checkNagios
	case err != nil:
		return errors.New("write --check or --check=nagios")
	case on:
		*m = checkOwn
	default:
		*m = checkOff
	}
	return nil
}

// args accepts "--check nagios" as "--check=nagios".
func (m *checkMode) args(cmd *cobra.Command, args []string) error {
	if *m == checkOwn && len(args) == 1 {
		return m.Set(args[0])
	}
	return takes(0, 0)(cmd, args)
}

// hasNagiosFlag searches for --check=nagios in a command line that may have been parsed only in part.
func hasNagiosFlag(args []string) bool {
	line := strings.ToLower(strings.Join(args, "=")) + "=" // so that "--check nagios" matches too
	return slices.Contains(args, "status") && strings.Contains(line, "--check=nagios=")
}

// pluginState is the result of a monitoring plugin, and its exit code.
type pluginState int

const (
	pluginOK pluginState = iota
	pluginWarning
	pluginCritical
	pluginUnknown
)

func (s pluginState) String() string { return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[s] }

// pluginStateError sets the exit code of a check that has already printed its result.
type pluginStateError struct{ state pluginState }

// Error returns the state's name.
func (e pluginStateError) Error() string { return e.state.String() }

// checkResult is the output of status --check.
type checkResult struct {
	Site    string     `json:"checked,omitempty"` // only if nothing needs attention
	State   string     `json:"state"`
	Message prose.Text `json:"message"`
	// Performance is in the format of the Monitoring Plugins' guidelines: label=value;warn;crit;min.
	Performance string `json:"performance,omitempty"`
}

// check returns the result of `status --check`: the state OK, WARNING or CRITICAL, and a message about the first
// problem. surveyErr is the error of querying the site. If it is not nil, the state is UNKNOWN.
func (s siteStatus) check(surveyErr error) (pluginState, checkResult) {
	if surveyErr != nil {
		return pluginUnknown, checkResult{Message: prose.Of(surveyErr)}
	}
	problems := len(s.Attention) - s.ignored
	directories := 0
	for _, p := range s.Pools {
		directories += p.Directories
	}
	result := checkResult{
		Message: prose.Sprintf("%s: ", s.Site.Name),
		Performance: fmt.Sprintf("critical=%d;;0;0 warning=%d;0;;0 directories=%d;;;0 lag=%.1fs;;;0",
			s.critical, problems-s.critical, directories, s.worstLag),
	}

	if problems == 0 {
		result.Site = s.Site.Name
		result.Message += "nothing needs attention"
		return pluginOK, result
	}
	if problems > 1 {
		result.Message += prose.Sprintf("%d things need attention, first ", problems)
	}
	result.Message += prose.Sprintf("%s: %s", s.Attention[0].What, s.Attention[0].Message)
	if s.critical > 0 {
		return pluginCritical, result
	}
	return pluginWarning, result
}

// line formats the result, with its rendered message, for a monitoring system, which reads everything after the first bar as performance data.
func (v checkResult) line(message string) string {
	line := "TIDEMARK " + v.State + " - " + strings.ReplaceAll(term.OneLine(message), "|", "¦")
	if v.Performance != "" {
		line += " | " + v.Performance
	}
	return line
}

// showCheck prints the one-line result of `status --check`, and returns the error that determines the exit code. The
// parameter err is the error of querying the site, if that has failed.
func (c *cli) showCheck(mode checkMode, status siteStatus, err error) error {
	state, result := status.check(err)
	result.State = state.String()
	switch {
	case state == pluginOK:
	case mode == checkNagios:
		err = pluginStateError{state}
	case err == nil:
		err = fault.New(fault.NotReady, "%s", result.Message)
	}

	if err != nil && mode == checkOwn && c.JSON() {
		return err // a single JSON document
	}
	showErr := c.Show(result, func(t *term.Table) { t.Line(result.line(c.Render(result.Message))) })
	return cmp.Or(showErr, err)
}

// pluginExit returns the exit code of `status --check=nagios` when the command has ended with err. If the check has
// printed its result, err carries the code. For any other error, pluginExit prints the result UNKNOWN and returns its
// code. That includes a usage error, whose usual exit code, 2, would mean critical to Nagios.
func (c *cli) pluginExit(err error) int {
	if shown, ok := errors.AsType[pluginStateError](err); ok {
		return int(shown.state)
	}
	_ = c.showCheck(checkNagios, siteStatus{}, err) // it returns the unknown state as an error
	return int(pluginUnknown)
}
