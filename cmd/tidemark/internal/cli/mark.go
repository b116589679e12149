package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// addMarkVerbs adds the subcommands create, remove and list to the command `mark`, so that it can be used like the
// other commands. The first two only run `mark` itself.
func addMarkVerbs(c *cli, mark *cobra.Command) {
	// mark.RunE is read at each call, because it is wrapped after this function has returned.
	asMark := func(cmd *cobra.Command, args []string) error { return mark.RunE(cmd, args) }
	const trees = " POOL/TREE/... does so in each primary\nat and below a path."
	mark.AddCommand(&cobra.Command{
		Use: "create POOL/DIR NAME", Short: mark.Short, Args: takes(2, 2), RunE: asMark,
		Long: "The same as 'tidemark mark POOL/DIR NAME'." + trees,
	}, &cobra.Command{
		Use: "remove POOL/DIR NAME", Short: "Remove a mark", Args: takes(2, 2),
		Long: "Removes a mark, and frees what only it holds." + trees,
		RunE: func(cmd *cobra.Command, args []string) error {
			_ = mark.Flags().Set("remove", "true") // cannot fail, because `mark` has the flag --remove
			return asMark(cmd, args)
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			return c.complete(cmd, placeholder("remove POOL/DIR moment", len(args)), args, typed)
		},
	}, &cobra.Command{
		Use: "list POOL/DIR", Short: "List the marks of a directory", Args: takes(1, 1),
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			history, err := api.PastInfo.Call(ctx, s.HostOf(name), api.Nothing{})
			if err != nil {
				return err
			}
			return c.Show(term.List(history.Marks), func(t *term.Table) { markRows(t, history.Marks...) })
		}),
	})
	for _, verb := range mark.Commands() {
		c.yieldToPool(mark, verb)
	}
}

// yieldToPool handles a pool that has the same name as verb, a subcommand of `mark`. `mark POOL NAME` sets a mark in
// the root directory of a pool, but for a pool named "list", cobra would run `mark list` instead. yieldToPool wraps
// verb so that it runs `mark` itself if its only argument has no slash, and if a pool of verb's name has a root
// directory.
func (c *cli) yieldToPool(mark, verb *cobra.Command) {
	remove := *mark.Flag("remove")
	remove.Hidden = true
	verb.Flags().AddFlag(&remove)

	check, run := verb.Args, verb.RunE
	ambiguous := func(args []string) bool { return len(args) == 1 && !strings.Contains(args[0], "/") }
	verb.Args = func(cmd *cobra.Command, args []string) error {
		if ambiguous(args) {
			return nil
		}
		return check(cmd, args)
	}
	verb.RunE = func(cmd *cobra.Command, args []string) error {
		hasRoot := c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			_, err := s.Resolve(ctx, events.DirectoryName{Pool: cmd.CalledAs(), Path: "/"})
			return err
		})
		if ambiguous(args) && hasRoot(cmd, nil) == nil {
			return mark.RunE(cmd, []string{cmd.CalledAs(), args[0]})
		}
		if remove.Changed {
			return fault.New(fault.Usage, "mark %s takes no --remove", cmd.Name())
		}
		if err := check(cmd, args); err != nil {
			return fault.New(fault.Usage, "%w", err)
		}
		return run(cmd, args)
	}
}
