package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/recovery/failover"
)

const (
	// operatorTimeout is how long a move waits by default for a person at a terminal to run a command at another site.
	operatorTimeout = 15 * time.Minute
	// remarkCommandsShown bounds the commands below one thing that is left to do.
	remarkCommandsShown = 3
)

const moveHelp = `

Send it to the site that is to become primary. POOL alone is the whole pool, and
POOL/TREE/... a tree. The command reaches the other site through your stored context of
that site, or directly if it runs on this machine. Otherwise it prints what to run
there, and waits.

It can be interrupted at any step: run it again. --timeout is how long it goes on
without progress. It exits with 0 only if all that it has not skipped is primary here.`

// moveFlags are the flags of failover and failback.
type moveFlags struct {
	failover.Goal
	planFlags
	from string
}

func newFailover(c *cli) *cobra.Command {
	f := &moveFlags{}
	cmd := c.moveCommand(f, "failover", "Make this site the primary of a pool, a tree or a directory",
		`Checks both sites, copies the directories that this site lacks, and then demotes each
directory there and promotes it here. Guests on gateways pause briefly, and no write is
lost. With --force it promotes without the other site, and shows what is lost. On a
terminal it asks first if that site still answers, or a third one has more.`)
	cmd.Flags().BoolVar(&f.Force, "force", false, "the primary is lost: promote without it, and without the writes that only it has")
	return cmd
}

func newFailback(c *cli) *cobra.Command {
	f := &moveFlags{Back: true}
	cmd := c.moveCommand(f, "failback", "Make this site the primary again after a forced fail-over",
		`Makes this site follow the site that was promoted over it, and then fails over to it as
planned. What only this site had is kept as conflict images. If guests wrote here after
that promotion, the command shows both sides and needs --keep. It skips a directory that
the other site has removed.

The site needs room for a second copy of each directory that differs. If you cannot free
that much, --discard takes one directory at a time, and keeps no conflict images. If even
one does not fit twice, its copy here is deleted first. Try it with --dry-run.`)
	cmd.Flags().BoolVar(&f.Discard, "discard", false, "for a site without room: delete what only this site has, one directory at a time")
	cmd.Flags().StringVar(&f.Keep, "keep", "", "the `site` whose history is kept, in every directory of the scope that has two")
	return cmd
}

// moveCommand returns the command `failover` or `failback`. Both run a move, which makes this site the primary of the
// selected directories. With a recovery plan, the command also moves the plan's guests. f receives the flags, and short
// and long are the help texts.
func (c *cli) moveCommand(f *moveFlags, name, short, long string) *cobra.Command {
	cmd := &cobra.Command{Use: name + " POOL[/DIR]", Short: short, Long: long + moveHelp + planMoveHelp}
	cmd.Flags().StringVar(&f.from, "from-context", "", "`name` of the other site's context (default: the one with that site's identity)")
	cmd.Flags().BoolVar(&f.DryRun, "dry-run", false, "check and show the plan, but change nothing")
	f.define(cmd)
	cmd.Flags().StringSliceVar(&f.Only, "only", nil, "move only these `directories` of the scope, as POOL/DIR with commas between")
	c.yesFlag(cmd)
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		scope, recovery, err := f.read(args)
		if err != nil {
			return err
		}
		if cmd.Flags().Changed("only") && len(f.Only) == 0 {
			return fault.New(fault.Usage, "--only needs at least one directory")
		}
		if err := c.chooseOperator(ctx, f.DryRun); err != nil {
			return err
		}

		s := c.client()
		others := c.otherSites(ctx)
		defer s.Close()
		f.Scope = scope
		progress := c.Progress()
		defer progress.End()
		m, err := c.newMove(ctx, f, s, others, progress)
		if err != nil {
			return err
		}
		defer m.Close()
		if recovery != nil {
			recovery.Host = c.targetHypervisor()
			return c.moveGuests(ctx, m, recovery, others, f, progress)
		}
		return c.move(ctx, m, f.DryRun, progress)
	})
	return cmd
}

// newMove returns the move of directories to the site here that the flags ask for. The caller must close it.
func (c *cli) newMove(ctx context.Context, f *moveFlags, here *admin.Client, others otherSites, progress *term.Progress) (*failover.Move, error) {
	cfg := c.moveConfig(f.Goal, here, progress)
	cfg.Find = others.clientsOfPeer
	if f.from != "" {
		from, err := contexts.Load(f.from)
		if err != nil {
			return nil, err
		}
		if !isOperator(from) {
			return nil, fault.New(fault.Denied, "context %s has the role %s: --from-context needs an operator's", from.Name, from.Role)
		}
		cfg.From = c.clientOf(from)
	}
	return failover.New(ctx, cfg)
}

// moveConfig returns the configuration of a fail-over or a fail-back to the site here. With it, the fail-over shows its
// progress, and prints the commands that the operator has to run at another site. On a terminal, it waits longer for
// the operator to run them, unless --timeout was given.
func (c *cli) moveConfig(goal failover.Goal, here *admin.Client, progress *term.Progress) failover.Config {
	progress.SetUnit(func(n uint64) string { return quantity.Count(int(n), "directory", "directories") })
	cfg := failover.Config{
		Goal: goal, Here: here, Timeout: c.timeout,
		Progress: func(stage string, done, total int) {
			if c.JSON() {
				return
			}
			if progress.Stage() != stage {
				progress.Begin(stage)
			}
			progress.Update(uint64(done), uint64(total))
		},
		Ask: func(site string, commands []prose.Text) {
			progress.End()
			c.Print("waiting for you to run this at site " + site + ":")
			for _, command := range commands {
				_, _ = fmt.Fprintln(c.Messages, "  "+c.Render(command)) // never wrapped, and best effort as all messages
			}
			c.adviceNote() // discards the note: the first line has said where to run the commands
		},
	}
	if c.Interactive() && !c.site.changed("timeout") {
		cfg.OperatorTimeout = operatorTimeout
	}
	return cfg
}

func isOperator(to contexts.Context) bool { return to.Role == "" || to.Role == grants.RoleOperator }

// move carries out a fail-over or a fail-back of directories, and prints the result. It first prints the planned steps,
// and asks for confirmation if they are dangerous. In a dry run, or if the checks refuse the fail-over, it only prints
// the plan.
func (c *cli) move(ctx context.Context, m *failover.Move, dryRun bool, progress *term.Progress) error {
	plan, err := m.Check(ctx)
	progress.End()
	if err != nil {
		return err
	}
	if dryRun || plan.Refused() {
		return c.showIntended(plan, plan, func(*term.Table) {})
	}
	if err := c.confirmMove(ctx, plan); err != nil {
		return err
	}
	report, failure := m.Run(ctx)
	progress.End()
	noteGuests(ctx, m.Here, &report)
	err = c.Show(report, func(t *term.Table) { moveRows(t, report) })
	return cmp.Or(failure, err)
}

// showIntended prints the plan of a fail-over or a fail-back that is not carried out, because it is a dry run or has
// been refused. A refusal is returned as an error. result is what -o json prints, and the function more appends rows to
// the table.
func (c *cli) showIntended(plan failover.Plan, result any, more func(*term.Table)) error {
	c.Warn(lists.Map(plan.Dangers, failover.Remark.Sentence)...)
	err := c.Show(result, func(t *term.Table) {
		for _, line := range planLines(plan) {
			t.Message(line)
		}
		moveRows(t, plan.Report)
		more(t)
	})
	if plan.Err != nil {
		return fmt.Errorf("nothing was changed: %w", plan.Err)
	}
	return err
}

// confirmMove prints the plan of a fail-over or a fail-back. If the plan has dangers, it asks the user on a terminal,
// and returns an error unless the answer is yes. In a script, or with --yes, it only warns of the dangers.
func (c *cli) confirmMove(ctx context.Context, plan failover.Plan) error {
	for _, line := range planLines(plan) {
		c.Infof("%s", line)
	}
	dangers := lists.Map(plan.Dangers, failover.Remark.Sentence)
	if len(dangers) == 0 || !c.asks() {
		c.Warn(dangers...)
		return nil
	}
	return c.confirm(ctx, "Go on?", dangers...)
}

func planLines(p failover.Plan) (lines []prose.Text) {
	if len(p.Steps) > 0 {
		lines = append(lines, prose.Sprintf("plan to make site %s the primary of %s:", p.Site, p.Scope))
	}
	for _, step := range p.Steps {
		lines = append(lines, "  "+step.Sentence())
	}
	for _, note := range p.Notes {
		lines = append(lines, "note: "+note.Sentence())
	}
	return lines
}

func moveRows(t *term.Table, r failover.Report) {
	outcomeRows(t, r)
	remarkRows(t, "left to do:", r.Left)
}

// outcomeRows prints what a fail-over or a fail-back has done with each directory. A directory may have different
// histories at two sites, after a split brain or because each site has created a directory of that name. For those
// directories, outcomeRows also prints tables that compare the two sites' histories.
func outcomeRows(t *term.Table, r failover.Report) {
	isCompared := func(d failover.Outcome) bool { return d.Compared != nil }
	listed := r.Directories
	if lists.Count(listed, isCompared) > detailedSplitsMax { // two rows for each would not fit on a screen
		listed = slices.DeleteFunc(slices.Clone(listed), isCompared)
	}
	if len(listed) > 0 || len(r.Directories) == 0 {
		t.Row("DIRECTORY", "RESULT", "POSITION", "LOST", "GATEWAYS")
	}
	for _, d := range listed {
		t.Row(d.Directory, strings.ReplaceAll(string(d.Result), "_", " "), d.Position, moveLossText(d), followedText(d.Gateways))
	}
	if slices.ContainsFunc(r.Directories, wasReplayed) {
		t.Message("LOST does not apply to the gateways that have followed: they have sent their writes again")
	}
	needsGap := len(listed) > 0
	for _, title := range []string{splitTitle, namesakeTitle} {
		for _, splits := range r.Comparisons(title == namesakeTitle) {
			if needsGap {
				t.Gap()
			}
			needsGap = true
			sideRows(t, title, splits)
		}
	}
	if slices.ContainsFunc(r.Directories, func(d failover.Outcome) bool { return d.Sides != nil && !d.Namesake }) {
		t.Message("what a choice gives up stays in conflict images")
	}
	for _, line := range (admin.Carry{Schedules: r.Schedules}).Lines() {
		t.Line("added " + line)
	}
}

// wasReplayed reports whether a directory was promoted by force, and one of its gateways has switched to the new
// primary. Such a gateway has sent its recent writes again.
func wasReplayed(d failover.Outcome) bool {
	return d.Result == failover.Forced && slices.ContainsFunc(d.Gateways, func(g failover.Gateway) bool { return g.Followed })
}

// remarkRows prints remarks on a fail-over, such as what is left to do, as a list under title. Below each remark come
// the first few of its commands. Without remarks it prints nothing.
func remarkRows(t *term.Table, title string, remarks failover.Remarks) {
	if len(remarks) > 0 {
		t.Line("")
		t.Line(title)
	}
	for _, left := range remarks {
		t.Message("- " + left.Sentence())
		for _, command := range left.Commands[:min(len(left.Commands), remarkCommandsShown)] {
			t.Line("    " + command)
		}
		if more := len(left.Commands) - remarkCommandsShown; more > 0 {
			t.Line(fmt.Sprintf("    # and %d more, which -o json lists", more))
		}
	}
}

// moveLossText returns the cell of the column LOST in the table of a fail-over. The cell says which writes of the
// directory's former primary were lost, as far as that is known.
func moveLossText(d failover.Outcome) string {
	lost := d.Lost
	switch {
	case lost == nil:
		return ""
	case !lost.Known && lost.AtRisk > 0: // the amount is not known, but the seconds in which writes may be lost are
		return fmt.Sprintf("all writes of %s since its promotion %s ago", lost.Site, quantity.Seconds(lost.AtRisk))
	case !lost.Known && d.NewConflicts:
		return "see its conflict images"
	case !lost.Known:
		return "unknown"
	case lost.Synchronous:
		return "no flushed write"
	}

	size := quantity.Size(lost.Bytes)
	if lost.Heard > 0 {
		// This site last heard from the former primary Heard seconds ago, and any writes since then are lost too. The
		// writes that are known to be missing span Seconds, and AtRisk is the age of the newest entry here.
		silence := quantity.Seconds(lost.Heard)
		hadBacklog := lost.AtRisk-lost.Seconds-lost.Heard >= 1 // the two periods do not add up to the age of the copy
		switch {
		case lost.Entries == 0:
			return "any writes of the last " + silence
		case hadBacklog:
			return fmt.Sprintf("%s written within %s, up to %s ago, and any writes of the last %s",
				size, quantity.Seconds(max(lost.Seconds, 1)), quantity.Seconds(lost.AtRisk), silence)
		case lost.Seconds >= 1:
			return fmt.Sprintf("%s written within %s, and any writes of the last %s", size, quantity.Seconds(lost.Seconds), silence)
		}
		return fmt.Sprintf("%s, and any writes of the last %s", size, silence)
	}

	switch {
	case lost.Entries == 0:
		return "nothing"
	case d.NewConflicts:
		return fmt.Sprintf("%s of %s, kept in conflict images", size, lost.Site)
	}
	return fmt.Sprintf("%s of %s", size, lost.Site)
}

// followedText says how many of a directory's gateways have followed a fail-over to the new primary, and whether any of
// them has lost writes. It returns "" if the directory has no gateways.
func followedText(gateways []failover.Gateway) string {
	if len(gateways) == 0 {
		return ""
	}
	followed := lists.Count(gateways, func(g failover.Gateway) bool { return g.Followed })
	text := fmt.Sprintf("%d of %d followed", followed, len(gateways))
	if slices.ContainsFunc(gateways, func(g failover.Gateway) bool { return g.LostWrites }) {
		text += ", writes lost"
	}
	return text
}
