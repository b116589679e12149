package cli

import (
	"context"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/drill"
	"tidemark/internal/recovery/plan"
)

func newDrill(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "drill --plan FILE", Short: "Boot a plan's guests from clones, and report whether they come up", Args: takes(0, 0),
		Long: `Clones this site's copy of each guest of a recovery plan, starts the clones in the
plan's order in isolated networks, checks them, takes screenshots, and removes
everything. Production and mirroring go on. Of the plan's hooks, only those under
drill.hooks run.

The exit code is 0 only if "plan check" finds no problem, and every guest came up within
the plan's targets. The site records the result. The report says which parts of a
fail-over were not tried.

An interrupt removes the drill too. The next drill of the plan removes what a killed
one has left.`,
	}
	var d drill.Drill
	var page string
	var clean bool
	at := atFlag(cmd, "start the guests as they were at this moment")
	flags := cmd.Flags()
	flags.StringVar(&d.File, "plan", "", "the recovery plan: a TOML or YAML `file`")
	flags.StringVar(&page, "report", "", "write an HTML report to this `file`, or under a dated name into this folder")
	flags.BoolVar(&d.Keep, "keep", false, "leave the guests running until the plan's next drill, or --clean")
	flags.BoolVar(&clean, "clean", false, "only remove what earlier drills of the plan have left")
	flagvalue.DurationVar(flags, &d.Limit, "limit", api.DefaultDrillLimit, "fail a drill that takes longer than this")
	cmd.RunE = c.withClient(func(ctx context.Context, s *admin.Client, _ []string) error {
		d.Site = guest.Site{Client: s, Timeout: c.timeout}
		d.Host = c.targetHypervisor()
		d.At = at.PointInTime
		if d.At != (api.PointInTime{}) {
			d.Moment = at.String()
		}
		switch {
		case d.File == "":
			return fault.New(fault.Usage, "--plan is missing: name the file of a recovery plan")
		case d.Limit <= 0:
			return fault.New(fault.Usage, "--limit %s: it must be more than zero", d.Limit)
		case !clean:
			return runDrill(ctx, c, d, page)
		case d.Keep || page != "" || d.Moment != "":
			return fault.New(fault.Usage, "--clean runs no drill, so it takes no --keep, --report or --at")
		}
		if err := d.Clean(ctx); err != nil {
			return err
		}
		return c.ShowRemoved("the drills of " + d.File)
	})
	cmd.AddCommand(newDrillList(c), newDrillForget(c))
	return cmd
}

// runDrill runs a drill, which boots the guests of a recovery plan from clones, and prints its report. It returns an
// error if the drill has failed. page is the value of --report: a file or a folder for an HTML report, or "" for none.
func runDrill(ctx context.Context, c *cli, d drill.Drill, page string) error {
	ctx, stop := untilHangUp(ctx)
	defer stop()
	d.Operator = operatorName()
	d.Version = server.Version().Version
	d.Log = &plan.Log{Began: func(s plan.Step) { c.Infof("%s", strings.TrimSpace(s.Name+" "+s.Guest)) }}
	d.Save = func(r drill.Report) error {
		if page == "" {
			return nil
		}
		file, err := c.saveDrillReport(r, page)
		if err != nil {
			return fmt.Errorf("the report cannot be written: %w", err)
		}
		c.Infof("wrote the report %s", file)
		return nil
	}

	report, failure := d.Run(ctx)
	if report == nil {
		return failure
	}
	if report.Scope != "" { // the scope is empty if the file could not be read as a recovery plan
		rememberDrilled(report.Plan, report.File, failure == nil)
	}
	if err := c.Show(report, func(t *term.Table) { drillReportRows(t, *report) }); err != nil {
		return err
	}
	if report.Kept {
		c.Infof("the drill's guests keep running: `%s` removes them", hints.Command("drill", "--plan", d.File, "--clean"))
	}
	return failure
}

// operatorName says which account runs the command, and where.
func operatorName() string {
	name := "user " + strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if caller := os.Getenv("SUDO_USER"); caller != "" {
		name = caller + " as " + name
	}
	if host, err := os.Hostname(); err == nil {
		name += " on " + host
	}
	return name
}

// saveDrillReport writes a report as HTML, and returns the file's name. If to is a folder, the file gets a dated name in it.
func (c *cli) saveDrillReport(r drill.Report, to string) (file string, _ error) {
	page, err := r.HTML(c.Render)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(to); err == nil && info.IsDir() {
		to = filepath.Join(to, filepath.Base(r.Plan)+r.Began.UTC().Format("-2006-01-02T150405Z.html"))
	}
	return to, os.WriteFile(to, page, 0o666)
}

// drillReportRows prints the report of a drill, which boots the guests of a recovery plan from clones: a row for each
// guest, the notes and problems, and a summary. If the report has no guests, it prints only the problems.
func drillReportRows(t *term.Table, r drill.Report) {
	if len(r.Guests) == 0 {
		// The first problem is skipped, because the command prints it as its error.
		further := r.Problems[min(1, len(r.Problems)):]
		for _, problem := range further {
			t.Message("problem: " + problem)
		}
		return
	}

	result := map[bool]string{true: "passed", false: "failed"}
	t.Row("GUEST", "RESULT", "DATA AGE", "UP AFTER", "DETAIL")
	for _, g := range r.Guests {
		age, up := "-", "-"
		if g.Data != nil {
			age = quantity.Seconds(g.Data.AgeSeconds)
		}
		if g.State == plan.Up {
			up = quantity.Seconds(g.Seconds)
		}
		t.Row(g.Guest, result[g.Passed()], age, up, term.OneLine(g.Summary()))
	}
	t.Gap()
	for _, g := range r.Guests {
		if r.Kept && g.Domain != "" {
			t.Message(g.Guest + " runs as " + g.Domain + " on " + g.Hypervisor)
		}
		if len(g.Omitted) > 0 {
			t.Message(prose.Sprintf("%s: %s%s", g.Guest, plan.LeftOut, prose.Join(g.Omitted, "; ")))
		}
		for _, note := range g.Notes {
			t.Message(prose.Sprintf("%s: %s", g.Guest, note))
		}
	}
	for _, note := range r.Notes {
		t.Message(note)
	}
	t.Message("not tried: " + strings.Join(r.Untried, "; "))
	for _, problem := range r.OtherProblems() {
		t.Message("problem: " + problem)
	}
	guests := quantity.Count(len(r.Guests), "guest", "guests")
	t.Message(fmt.Sprintf("drill %s %s: %d of %s passed", r.Plan, result[r.Passed], r.GuestsPassed(), guests) + r.Caveat())
}
