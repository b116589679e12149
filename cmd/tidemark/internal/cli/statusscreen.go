package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	// screenLines and screenColumns are the screen that the plain status fits.
	screenLines   = 24
	screenColumns = 100
	// poolsShown bounds the rows of its summary, and namesListed each of its lists.
	poolsShown  = 5
	namesListed = 3
)

// screen prints the output of `status` without --all, which fits one screen. The summary of the pools and the closing
// lines are always printed. The causes of problems get as many lines as are left.
func (s siteStatus) screen(t *term.Table) {
	const frame = 6 // the headline, two gaps, the summary's header, the inventory and the last line
	pools := s.Protection
	if len(pools) > poolsShown { // the last row sums up the rest
		rest := overview.TotalProtection(pools[poolsShown-1:])
		rest.Pool = fmt.Sprintf("(%d more)", len(pools)-poolsShown+1)
		pools = append(slices.Clone(pools[:poolsShown-1]), rest)
	}
	places := overview.GatewayPlaces(s.Hypervisors)
	remarks := places[:min(len(places), namesListed)]
	drills := lists.Map(s.Drills, func(p api.PlanDrills) string { return p.Plan + " " + overview.DrillSummary(p) })
	if len(drills) > 0 {
		remarks = append(remarks, "drills: "+overview.Some(drills, namesListed))
	}

	t.Message(s.headline())
	t.Gap()
	room := screenLines - frame - len(pools) - t.Height(screenColumns, lists.Map(remarks, prose.Plain)...)
	causeLines(t, slices.Concat(s.Causes, s.transitions, s.notes), room)
	protectionRows(t, pools)
	for _, line := range remarks {
		t.Message(line)
	}
	t.Message(s.inventory())
	t.Line("each directory, and all remedies: " + overview.ShowAll())
}

// headline returns the first line of `status`: the state that --check would report, the site's name, and the number of
// problems and of directories that they affect.
func (s siteStatus) headline() string {
	state, _ := s.check(nil)
	problems := 0
	affected := map[string]bool{}
	for _, c := range s.Causes {
		if c.Rank != condition.Noted {
			problems++
			for _, name := range c.Directories {
				affected[name] = true
			}
		}
	}
	line := fmt.Sprintf("%s  site %s: ", state, s.Site.Name)
	if problems == 0 {
		return line + "nothing needs attention"
	}
	line += quantity.Count(problems, "problem", "problems")
	if len(affected) > 0 {
		total := overview.TotalProtection(s.Protection).Directories
		line += fmt.Sprintf(", in %d of %s", len(affected), quantity.Count(total, "directory", "directories"))
	}
	return line
}

// causeLines prints the causes of a site's problems for `status`, each with its advice and a command. room is the
// number of lines that they may take. It prints as many causes as fit, but at least one, and then a line that names the
// rest.
func causeLines(t *term.Table, causes []overview.Cause, room int) {
	for i, c := range causes {
		label := "ATTENTION"
		if c.Rank == condition.Noted {
			label = "NOTE"
		}
		text := prose.Sprintf("%s  %s  %s", label, term.OneLine(c.What), term.OneLine(c.Message))
		if also := c.Also(); also != "" {
			text += prose.Sprintf("; as a result: %s", also)
		}
		lines := []prose.Text{text, "  " + term.OneLine(c.Advice), "    " + c.Command}
		if c.Advice == "" {
			lines = slices.Delete(lines, 1, 2)
		}

		room -= t.Height(screenColumns, lines...)
		reserved := 0
		if i < len(causes)-1 {
			reserved = 1 // for the line that names the remaining causes
		}
		if i > 0 && room < reserved {
			names := lists.Map(causes[i:], func(c overview.Cause) string { return strings.ReplaceAll(string(c.Condition), "_", " ") })
			t.Message(label + "  not shown: " + overview.Some(names, namesListed))
			break
		}
		for _, line := range lines[:len(lines)-1] {
			t.Message(line)
		}
		t.Line(lines[len(lines)-1])
	}
	if len(causes) > 0 {
		t.Gap()
	}
}

// singleMasterNote returns the note that `status` shows for the named directories, which have only one master and would
// not survive the loss of its node. The note has the form in which `status` lists the causes of problems.
func singleMasterNote(survey overview.Survey, names []string) overview.Cause {
	return overview.Cause{
		Condition: "one master", Rank: condition.Noted, What: overview.Some(names, 1),
		Message: "one master, which would not survive the loss of its node",
		Advice:  "with three nodes, keep three:", Command: survey.SingleMasterCommand(names),
	}
}

// protectionRows prints how well each pool is protected: its copies at this site, and the age of its oldest replica,
// snapshot and backup. Those ages show how much data a failure would lose now.
func protectionRows(t *term.Table, pools []overview.PoolProtection) {
	t.Row("POOL", "DIRECTORIES", "COPIES", "OLDEST REPLICA", "OLDEST SNAPSHOT", "OLDEST BACKUP")
	for _, p := range pools {
		directories := fmt.Sprintf("%d (%d primary)", p.Directories, p.Primaries)
		if p.Directories == 0 || p.Replica.Unknown > 0 { // if a host does not report, the roles are not known either
			directories = fmt.Sprint(p.Directories)
		}
		t.Row(p.Pool, directories, p.CopiesText(),
			overview.CoverageText(p.Replica), overview.CoverageText(p.Snapshot), overview.CoverageText(p.Backup))
	}
}

// inventory names the site's nodes and peers, and the kinds of its jobs.
func (s siteStatus) inventory() string {
	some := func(names []string) string {
		slices.Sort(names)
		return cmp.Or(overview.Some(slices.Compact(names), namesListed), "none")
	}
	jobs := some(lists.Map(s.Jobs, func(j api.Job) string { return fmt.Sprint(j.Type) }))
	if len(s.Jobs) > 0 {
		jobs = fmt.Sprintf("%d (%s)", len(s.Jobs), jobs)
	}
	nodes := some(lists.Map(s.Nodes, func(n nodeStatus) string { return n.Node }))
	peers := some(lists.Map(s.Peers, func(p overview.PoolPeer) string { return p.Site }))
	return "nodes: " + nodes + "; peers: " + peers + "; jobs: " + jobs
}
