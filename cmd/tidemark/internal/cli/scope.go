package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// A command is written for one directory. Given a tree, the program runs the same command line once for each directory,
// each time with flags and a console of its own, and combines what those runs have recorded. scopetable.go has the rule
// of each command, and scopereport.go the output.

const (
	// treeRunsMax bounds the directories of a tree that a command works on at a time.
	treeRunsMax = 8
	// questionNamesMax bounds the directories or images that a question names.
	questionNamesMax = 20
)

// treeRun is one command that runs for each directory of a tree. A tree, written POOL/TREE/..., is all directories at
// and below a path.
type treeRun struct {
	scope   admin.Scope
	site    *admin.Client
	flags   *pflag.FlagSet
	timeout time.Duration // for each directory
	members []*treeMember
}

// flag returns the value of one of the command's flags.
func (r *treeRun) flag(name string) string { return r.flags.Lookup(name).Value.String() }

// chosen returns the directories that are not skipped.
func (r *treeRun) chosen() []*treeMember {
	return slices.DeleteFunc(slices.Clone(r.members), func(m *treeMember) bool { return m.skipped != "" })
}

// treeMember is one directory of a [treeRun].
type treeMember struct {
	api.Directory
	run     *treeRun
	implied string     // a boolean flag that is set for this directory, or ""
	atStake prose.Text // what a question says about it, or ""
	skipped prose.Text // why the command does not apply to it, or ""
	output  term.Record
	err     error
}

// isTree reports whether an argument, which may end in a snapshot's name, names a tree.
func isTree(arg string) bool {
	path, _, _ := strings.Cut(arg, "@")
	_, tree := api.CutTree(path)
	return tree
}

// commandName returns a command's path without the program's name.
func commandName(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), "tidemark ")
}

// addScopes lets commands that are written for one directory accept a tree, POOL/TREE/..., which means all directories
// at and below a path. A command in [treeRules] is wrapped so that it runs once for each directory of the tree. A
// command in [treeRefusals] rejects a tree, with the reason. addScopes also explains trees in the commands' help.
func (c *cli) addScopes(root *cobra.Command) {
	rules := treeRules()
	refusals := treeRefusals()
	eachCommand(root, func(cmd *cobra.Command) {
		name := commandName(cmd)
		single := cmd.RunE
		if why, ok := refusals[name]; ok {
			cmd.Args = cobra.MatchAll(cmd.Args, refuseTree(why))
		}
		if slices.Contains(treeListings(), name) {
			cmd.Long = cmp.Or(cmd.Long, cmd.Short+".") + "\n\n" + treeListingHelp
		}

		rule, ok := rules[name]
		if !ok {
			return
		}
		cmd.Long = cmp.Or(cmd.Long, cmd.Short+".") + "\n\n" + rule.helpText(cmd.Use)
		if rule.question != "" && cmd.Flags().Lookup("yes") == nil {
			c.yesFlag(cmd)
		}
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			switch {
			case c.member != nil: // this run is for one directory of a tree
				return single(cmd, c.member.adapt(cmd.Flags(), args))
			case isTree(args[0]):
				forTree := c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
					return c.runTree(ctx, &treeRun{site: s, flags: cmd.Flags(), timeout: c.timeout}, rule, args[0])
				})
				return forTree(cmd, args)
			}
			return c.explainBarePool(cmd.Context(), args[0], single(cmd, args))
		}
	})
}

// refuseTree returns a validator for a command that has no meaning for a tree.
func refuseTree(why string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if tree, ok := lists.Find(args, isTree); ok {
			return fmt.Errorf("%s is a tree, and %s takes one directory: %s", tree, commandName(cmd), why)
		}
		return nil
	}
}

// explainBarePool adds a hint to err, the error of a command whose argument was arg. A pool's name alone means the
// pool's root directory. If the command has failed because the pool has no root directory, the user probably meant all
// of its directories, so the hint suggests POOL/... instead. Any other error is returned unchanged.
func (c *cli) explainBarePool(ctx context.Context, arg string, err error) error {
	if fault.CodeOf(err) != fault.NotFound || strings.Contains(arg, "/") {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	s := c.client()
	defer s.Close()
	pool, _, _ := strings.Cut(arg, "@")
	all, listErr := s.ListDirectories(ctx, api.PoolFilter{Pool: pool})
	if listErr != nil || slices.ContainsFunc(all, func(d api.Directory) bool { return d.Path == "/" }) {
		return err
	}
	snapshot := arg[len(pool):] // "@NAME", or empty
	return fmt.Errorf("%w; for all directories of the pool, write %s", err, prose.Words(pool+"/..."+snapshot))
}

// adapt prepares the run of a command for m, one directory of the tree that the user has named. It returns args with
// the tree replaced by that directory. It also adjusts this run's flags: it turns on the flag that m.implied names, if
// any, and copies each point in time from the command for the whole tree.
func (m *treeMember) adapt(flags *pflag.FlagSet, args []string) []string {
	if m.implied != "" {
		_ = flags.Set(m.implied, "true") // the rule names a boolean flag of its command
	}
	flags.Visit(func(f *pflag.Flag) {
		own, ownIsMoment := f.Value.(*flagvalue.PointInTime)
		ofTree, treeHasMoment := m.run.flags.Lookup(f.Name).Value.(*flagvalue.PointInTime)
		if ownIsMoment && treeHasMoment {
			*own = *ofTree // "10m ago" is one moment for all directories
		}
	})

	tree, _, _ := strings.Cut(args[0], "@")
	snapshot := args[0][len(tree):] // "@NAME", or empty
	// The trailing slash keeps the directory from being taken for an image of the same name or, if it is named "...",
	// for a tree.
	directory := strings.TrimSuffix(m.Name, "/") + "/"
	return append([]string{directory + snapshot}, args[1:]...)
}

// runTree runs a command once for each directory of the tree arg (POOL/TREE/...), and prints one report. rule says
// which directories the command skips, and whether the user has to confirm. A failure in one directory does not stop
// the others.
func (c *cli) runTree(ctx context.Context, r *treeRun, rule treeRule, arg string) (err error) {
	tree, _, _ := strings.Cut(arg, "@")
	if r.scope, err = admin.ParseScope(tree); err != nil {
		return err
	}
	if err := rule.checkFlags(r.flags); err != nil {
		return err
	}
	if rule.coversNew(r) { // before the listing, so that a directory which is added meanwhile is not missed
		if err := rule.alsoNew(ctx, r); err != nil {
			return err
		}
		c.Infof("new directories of %s get these settings at this site", r.scope)
	}
	if err := c.chooseMembers(ctx, r, rule); err != nil {
		return err
	}
	if err := c.confirmTree(ctx, r, rule); err != nil {
		return err
	}
	c.runMembers(ctx, r, rule)
	return c.reportTree(r, rule)
}

// confirmTree asks the user once to confirm a destructive command for all directories of a tree. It first lists the
// directories, and what each would lose. It returns nil without asking if the command's rule has no question, if no
// directory is affected, or if the user is not asked at all, as in a script.
func (c *cli) confirmTree(ctx context.Context, r *treeRun, rule treeRule) error {
	chosen := slices.DeleteFunc(r.chosen(), func(m *treeMember) bool { return m.err != nil })
	if rule.question == "" || len(chosen) == 0 || !c.asks() {
		return nil
	}
	if rule.loss != nil {
		inParallel(chosen, admin.ConcurrentCallsMax, func(m *treeMember) {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			m.atStake = orUnknown(rule.loss(ctx, invocation{site: r.site, flags: r.flags}, m.Directory))
		})
	}

	var losses alikeMessages
	for _, m := range chosen {
		losses.add(m.Name, m.atStake)
	}
	names := overview.Some(lists.Map(chosen, func(m *treeMember) string { return m.Name }), questionNamesMax)
	lines := append([]prose.Text{prose.Plain("This applies to " + names)}, losses.lines("")...)
	return c.confirm(ctx, fmt.Sprintf(rule.question, directoriesText(len(chosen))), lines...)
}

// chooseMembers lists the directories of the tree that a command is to run for, and stores them in r.members. It marks
// the directories that the command's rule skips, for example because of their role. It changes nothing at the site.
func (c *cli) chooseMembers(ctx context.Context, r *treeRun, rule treeRule) error {
	listCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	all, err := r.site.Directories(listCtx, []string{r.scope.String()})
	mayBeEmpty := fault.CodeOf(err) == fault.NotFound && rule.coversNew(r)
	if err != nil && !mayBeEmpty {
		return err
	}
	r.members = lists.Map(all, func(d api.Directory) *treeMember {
		return &treeMember{Directory: d, run: r, skipped: prose.Plain(rule.wrongRole(d))}
	})

	if rule.plan != nil {
		if err := rule.plan(ctx, r); err != nil {
			return err
		}
	}
	if rule.skip != nil {
		inParallel(r.chosen(), admin.ConcurrentCallsMax, func(m *treeMember) {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			m.skipped = prose.Plain(rule.skip(ctx, m))
		})
	}
	return ctx.Err()
}

// runMembers runs the user's command line once for each directory of the tree that is not skipped, several at a time.
// It records the output and the error of each run in the directory's [treeMember], for one report at the end. After an
// interrupt, it starts no more runs.
func (c *cli) runMembers(ctx context.Context, r *treeRun, rule treeRule) {
	chosen := r.chosen()
	bar := c.Progress()
	defer bar.End()
	bar.SetUnit(func(n uint64) string { return directoriesText(int(n)) })
	takesLong := rule.long || r.flags.Changed("wait")
	if takesLong && len(chosen) > 0 && !c.JSON() {
		bar.Begin("working on " + r.scope.String())
	}

	var mu sync.Mutex
	var done uint64
	inParallel(chosen, treeRunsMax, func(m *treeMember) {
		if m.err == nil && ctx.Err() != nil {
			m.err = fmt.Errorf("not started: %w", ctx.Err())
		}
		if m.err == nil {
			one := &cli{
				In: strings.NewReader(""), Out: io.Discard, Messages: io.Discard, Record: &m.output, Redirect: c.Redirect,
				timeouts: c.timeouts, member: m,
			}
			m.err = one.execute(ctx, newRoot(one), c.line)
		}

		mu.Lock()
		defer mu.Unlock()
		done++
		if bar.Stage() != "" {
			bar.Update(done, uint64(len(chosen)))
		}
	})
}

// inParallel calls f for each item, for at most limit at a time.
func inParallel[T any](all []T, limit int, f func(T)) {
	var calls errgroup.Group
	calls.SetLimit(limit)
	for _, one := range all {
		calls.Go(func() error {
			f(one)
			return nil
		})
	}
	_ = calls.Wait() // no call fails
}

func directoriesText(n int) string { return quantity.Count(n, "directory", "directories") }
