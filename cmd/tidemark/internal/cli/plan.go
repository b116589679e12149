package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/drill"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/recovery/plan"
)

const planMoveHelp = `

With --plan it also stops the libvirt guests where they run, and starts them here in the
plan's order. It then exits with 0 only if all of them came up. The argument may be left
out, or selects a part of the plan, such as one guest. --only selects several.
With --live the running guests migrate, one at a time, and are not shut down.`

func newPlan(c *cli) *cobra.Command {
	return group("plan", "Check recovery plans", &cobra.Command{
		Use: "check FILE", Short: "Find what would keep a plan's guests from starting at this site", Args: takes(1, 1),
		Long: `Compares a recovery plan with this site's replicas and hypervisors. It finds missing
networks, gateways and hooks, too little memory, CPU models, names that are taken, stale
replicas, unprotected disks, and guests without a stored definition. libvirt validates
the definition with which each guest would start.

Send it to the site that would take over. It changes nothing, needs no other site, and
works with a key for drills. It exits with 0 only if it has found no problem.`,
		RunE: c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
			p, err := plan.Read(args[0])
			if err != nil {
				return err
			}
			p.Host = c.targetHypervisor()
			r, err := p.Assess(ctx, guest.Site{Client: s, Timeout: c.timeout})
			if err != nil {
				return err
			}
			showErr := c.Show(r, func(t *term.Table) { readinessRows(t, r, false) })
			return cmp.Or(showErr, r.Err())
		}),
	})
}

// planFlags are the flags of a move with guests.
type planFlags struct {
	file, report   string
	at             *flagvalue.PointInTime
	ignoreProblems bool
	live           bool
}

// define adds --plan and its related flags to cmd, which is `failover` or `failback`. It also sets the check of the
// arguments: with a recovery plan the argument is optional, and without a plan the related flags are refused.
func (f *planFlags) define(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.file, "plan", "", "the `file` of a recovery plan: move its guests too")
	cmd.Flags().BoolVar(&f.ignoreProblems, "ignore-problems", false, "with --plan: stop the guests although some may not start here")
	cmd.Flags().StringVar(&f.report, "report", "", "with --plan: write an HTML report to this `file`, or into this folder")
	cmd.Flags().BoolVar(&f.live, "live", false, "with --plan: migrate the running guests, and leave the others off")
	f.at = atFlag(cmd, "with --plan: start the guests from this moment")
	cmd.MarkFlagsMutuallyExclusive("dry-run", "report")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if f.file != "" {
			return takes(0, 1)(cmd, args)
		}
		for _, flag := range []string{"plan", "at", "ignore-problems", "report", "live"} {
			if cmd.Flags().Changed(flag) {
				return fmt.Errorf("--%s needs a plan: write --plan FILE", flag)
			}
		}
		return takes(1, 1)(cmd, args)
	}
}

// read returns the directories that a fail-over or a fail-back is to move, and the recovery plan of --plan, or nil if
// there is none. With a plan, the argument is optional and selects a part of the plan. read then also replaces the
// guests' names in f.Only (--only) with the full names of their directories.
func (f *moveFlags) read(args []string) (scope admin.Scope, p *plan.Plan, err error) {
	if f.file == "" {
		scope, err = admin.ParsePoolScope(args[0])
		return scope, nil, err
	}
	switch {
	case f.live && f.Force:
		return scope, nil, fault.New(fault.Usage, "--live needs both hosts, and --force is for one that is lost: leave one out")
	case f.live && f.at.PointInTime != (api.PointInTime{}):
		return scope, nil, fault.New(fault.Usage, "--live keeps the guests running, so they cannot go back to the moment of --at: leave one out")
	}
	if p, err = plan.Read(f.file); err != nil {
		return scope, nil, err
	}

	scope = p.Scope
	if len(args) > 0 {
		if scope, err = p.Part(args[0]); err != nil {
			return scope, p, err
		}
	}
	if f.Only, err = p.Directories(f.Only); err != nil {
		return scope, p, err
	}

	oneDirectory := !scope.Tree || len(f.Only) == 1
	if !oneDirectory && f.at.Position != 0 {
		return scope, p, fault.New(fault.Usage, "a position belongs to one directory: name a guest, or give --at a time or a mark")
	}
	return scope, p, nil
}

// noteGuests is called after a fail-over without a recovery plan, which moves disks but starts no guests. For each
// moved directory that holds a guest, it adds a remark to r that says how to move the guest too. It waits only briefly
// for the site, because the remark is only advice.
func noteGuests(ctx context.Context, here *admin.Client, r *failover.Report) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for _, d := range r.Directories {
		name, err := admin.ParseDirectory(d.Directory)
		moved := d.IsPrimary() && d.Result != failover.AlreadyPrimary
		if err != nil || !moved || ctx.Err() != nil {
			continue
		}
		if _, err := api.ImageInfo.Call(ctx, here.HostOf(name), api.ImageRequest{Image: api.GuestImage}); err == nil {
			r.Left.Add(d.Directory, "only the disks have moved; to bring the guest too, repeat the command with --plan FILE")
		}
	}
}

// moveGuests carries out a fail-over or a fail-back with the recovery plan p. It stops the plan's guests where they
// run, moves their directories, starts the guests here, and prints the result. It first prints the planned steps, and
// asks for confirmation if they are dangerous. In a dry run, or if the checks refuse the fail-over, it only prints the
// steps and the guests' problems.
func (c *cli) moveGuests(
	ctx context.Context, directories *failover.Move, p *plan.Plan, others otherSites, f *moveFlags, progress *term.Progress,
) error {
	cfg := plan.Config{
		Plan: p, Scope: f.Scope, Only: f.Only, Action: plan.Failover,
		Here:  guest.Site{Client: directories.Here, Timeout: c.timeout},
		Force: f.Force, IgnoreProblems: f.ignoreProblems, At: f.at.PointInTime,
		Log: new(plan.Log), PeerHosts: others.hypervisors(),
	}
	if f.Back {
		cfg.Action = plan.Failback
	}
	if f.live {
		cfg.Live = c.liveMove(others, f, directories.Here, progress)
	}
	m := plan.NewMove(cfg, directories)
	defer m.Close()

	intended, ready, err := m.Check(ctx)
	progress.End()
	if err != nil {
		return err
	}
	if f.DryRun || intended.Refused() {
		// The alias keeps the embedded field from being named Plan, which is the name for the recovery plan.
		type ofDirectories = failover.Plan
		result := struct {
			ofDirectories
			plan.Readiness
		}{intended, ready}
		return c.showIntended(intended, result, func(t *term.Table) {
			t.Gap()
			readinessRows(t, ready, intended.Err != nil)
		})
	}
	c.Warn(lists.Map(append(ready.Problems, ready.Warnings...), failover.Remark.Sentence)...)
	if err := c.confirmMove(ctx, intended); err != nil {
		return err
	}

	// The operator's session may lead through a guest that is about to stop. If the session ends, the move must go on, or
	// all guests would stay down.
	discarded := make(chan os.Signal, 1)
	signal.Notify(discarded, syscall.SIGHUP, syscall.SIGPIPE)
	defer signal.Stop(discarded)
	cfg.Log.Ended = func(s plan.Step) {
		progress.End()
		c.printStep(s)
	}
	report, failure := m.Run(ctx)

	err = c.Show(report, func(t *term.Table) { movedGuestRows(t, report) })
	if f.report != "" {
		page := drill.OfMove(cfg, report, failure)
		page.Operator = operatorName()
		page.Version = server.Version().Version
		page.Moment = f.at.String()
		if _, err := c.saveDrillReport(page, f.report); err != nil { // the exit code is about the guests
			c.Warnf("the report cannot be written: %s", err)
		}
	}
	return cmp.Or(failure, err)
}

// liveMove returns what a recovery plan needs to migrate its guests to the site here.
func (c *cli) liveMove(others otherSites, f *moveFlags, here *admin.Client, progress *term.Progress) *plan.Live {
	return &plan.Live{
		Switch: func(ctx context.Context, directories []string) (failover.Report, error) {
			some := *f
			some.Only = directories
			m, err := c.newMove(ctx, &some, here, others, progress)
			if err != nil {
				return failover.Report{}, err
			}
			defer m.Close()
			intended, err := m.Check(ctx)
			if err != nil || intended.Refused() {
				return failover.Report{}, cmp.Or(err, intended.Err)
			}
			return m.Run(ctx)
		},
		Progress: func(guest string, done, total uint64) {
			if stage := "migrating " + guest; progress.Stage() != stage && !c.JSON() {
				progress.SetUnit(quantity.Size)
				progress.Begin(stage)
			}
			if !c.JSON() {
				progress.Update(done, total)
			}
		},
	}
}

// printStep prints a finished step of a recovery plan, with the output of the program that the step ran. A program's output
// is not advice from Tidemark, so the text is printed unchanged.
func (c *cli) printStep(s plan.Step) {
	if c.JSON() {
		return
	}
	text := fmt.Sprintf("%s: %s (%s)", strings.TrimSpace(s.Name+" "+s.Guest), cmp.Or(s.Error, "done"), quantity.Seconds(s.Seconds))
	for line := range strings.Lines(s.Output) {
		text += "\n  | " + strings.TrimRight(line, "\r\n")
	}
	c.Print(text)
}

// readinessRows prints the guests of a recovery plan, with the warnings and the problems that could keep them from
// starting at this site. refused says that the fail-over has been refused. The guests may then not have been checked,
// so readinessRows does not claim that they have no problems.
func readinessRows(t *term.Table, r plan.Readiness, refused bool) {
	t.Row("GUEST", "GROUP", "HYPERVISOR", "MEMORY", "DATA AGE", "UP WHEN")
	for _, g := range r.Guests {
		if g.Off {
			g.Check = "never: " + plan.KeptOff
		}
		t.Row(g.Guest, g.Group, g.Hypervisor, quantity.Size(g.MemoryBytes), quantity.Seconds(g.DataAgeSeconds), g.Check)
	}
	remarkRows(t, "warnings:", r.Warnings)
	remarkRows(t, "problems:", r.Problems)
	if len(r.Problems) == 0 && !refused {
		t.Gap()
		t.Line("the guests have no problems")
	}
}

func movedGuestRows(t *term.Table, r plan.Report) {
	outcomeRows(t, r.Report)
	t.Gap()
	t.Row("GUEST", "GROUP", "STATE", "AFTER", "HYPERVISOR", "DETAIL")
	for _, g := range r.Guests {
		after := ""
		if g.State == plan.Up {
			after = quantity.Seconds(g.Seconds)
		}
		t.Row(g.Guest, g.Group, strings.ReplaceAll(string(g.State), "_", " "), after, g.Hypervisor, g.Detail)
	}
	remarkRows(t, "left to do:", r.Left)
}
