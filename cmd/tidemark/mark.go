package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/internal/proto/api"
)

func newMark(c *cli) *cobra.Command {
	var remove bool
	cmd := &cobra.Command{
		Use: "mark POOL/DIR NAME", Short: "Give the present moment of a directory a name", Args: takes(2, 2),
		Long: `Names the present moment of all images of a directory, for 'tidemark clone --at'
and 'tidemark restore --at'. Nothing is copied. A mark stays until it is
removed, and so do the blocks that only it holds. 'tidemark history' lists them.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, err := ParseDirectory(args[0])
			if err != nil {
				return err
			}
			request := api.MarkRequest{Name: args[1]}
			if err := CheckMarkName(request.Name); err != nil {
				return err
			}
			if remove {
				if _, err := CallByName[api.Nothing](ctx, s, name, api.MarkRemove, request); err != nil {
					return err
				}
				return c.ShowRemoved(request.Name)
			}
			mark, err := CallByName[api.NamedMoment](ctx, s, name, api.MarkSet, request)
			if err != nil {
				return err
			}
			return c.Show(mark, func(t *Table) { markRows(t, mark) })
		}),
	}
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the mark of that name")
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if remove && len(args) == 1 {
			return c.complete(cmd, "moment", args, typed)
		}
		return c.complete(cmd, placeholder(cmd.Use, len(args)), args, typed)
	}
	return cmd
}

func markRows(t *Table, marks ...api.NamedMoment) {
	t.Row("MARK", "POSITION", "TIME")
	for _, m := range marks {
		t.Row(m.Name, m.Position, exactTime(m.Time))
	}
}

// marks returns the marks of the directory in the first argument.
func (n nameSearch) marks(ctx context.Context) []string {
	name, err := ParseDirectory(n.args[0])
	if err != nil {
		return nil
	}
	past, _ := CallByName[api.Past](ctx, n.site, name, api.PastInfo, api.Nothing{})
	return namesOf(past.Marks, func(m api.NamedMoment) string { return m.Name })
}
