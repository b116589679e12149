package main

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quorum"
)

// resolveNodesMax bounds the nodes and masters of `cluster resolve`.
const resolveNodesMax = 1024

func newClusterResolve(c *cli) *cobra.Command {
	var masters int
	cmd := &cobra.Command{
		Use:   "resolve --masters N NODE...",
		Short: "Apply the quorum rule to copies that you describe",
		Long: `Shows what a set of copies would agree on. It asks no site.

A NODE is ROLE:POSITION. The roles are M (master), S (slave), SS (soft slave), SM (soft
master), SUP (super-root), CA (cache), DU (dummy) and NONE. A position is a number, TAG.ENTRY,
or - for a copy that holds nothing. It may be followed by ! (faulty), (inv) (of another
history) or (wait) (has not answered yet). Nodes are numbered from 0.`,
		Args: takes(1, resolveNodesMax),
		RunE: func(_ *cobra.Command, args []string) error {
			if masters < 0 || masters > resolveNodesMax {
				return fault.New(fault.Usage, "--masters %d: it is 0 to %d", masters, resolveNodesMax)
			}
			nodes, err := quorum.Parse(strings.Join(args, " "))
			if err != nil {
				return err
			}
			r, err := quorum.Resolve(masters, nodes)
			if err != nil {
				return err
			}
			shown := resolutionOf(r)
			return c.Show(shown, shown.rows)
		},
	}
	cmd.Flags().IntVar(&masters, "masters", 0, "how many masters the directory is to have (default: those that are given)")
	return cmd
}

// resolution is the output of `cluster resolve`. Absent values are null.
type resolution struct {
	Outcome  events.Outcome `json:"outcome"`
	Position any            `json:"position"` // a number, as it was given, or TAG.ENTRY
	// QuorumPosition is Position, under the name that `cluster status` has for it.
	QuorumPosition any           `json:"quorum_position"`
	Quorum         int           `json:"quorum"`
	Focus          any           `json:"focus"`
	SoftFocus      any           `json:"soft_focus"` // or "conflict"
	Readers        []int         `json:"readers"`
	Flags          []quorum.Flag `json:"flags"`
}

func resolutionOf(r quorum.Resolution) resolution {
	out := resolution{
		Outcome: r.Outcome, Quorum: r.Quorum, Focus: shownFocus(r.Focus), SoftFocus: shownFocus(r.SoftFocus),
		Readers: List(r.Readers), Flags: List(r.Flags),
	}
	switch {
	case r.Focus == quorum.NoFocus:
	case r.Position.Tag() == 0:
		out.Position = uint64(r.Position)
	default:
		out.Position = r.Position.String()
	}
	out.QuorumPosition = out.Position
	return out
}

func shownFocus(index int) any {
	switch index {
	case quorum.NoFocus:
		return nil
	case quorum.Conflict:
		return "conflict"
	}
	return index
}

func (r resolution) rows(t *Table) {
	orNone := func(v any) any {
		if v == nil || v == "" {
			return "-"
		}
		return v
	}
	var readers, flags []string
	for _, i := range r.Readers {
		readers = append(readers, strconv.Itoa(i))
	}
	for _, f := range r.Flags {
		flags = append(flags, string(f))
	}
	t.Row("OUTCOME", "POSITION", "QUORUM", "FOCUS", "SOFT FOCUS", "READERS", "FLAGS")
	t.Row(r.Outcome, orNone(r.Position), r.Quorum, orNone(r.Focus), orNone(r.SoftFocus), orNone(strings.Join(readers, ",")), orNone(strings.Join(flags, ",")))
}
